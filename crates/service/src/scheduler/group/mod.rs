//! A *transaction group* is a list of transactions that hold their locks and share one read and one
//! commit.
//!
//! A group makes attempts (`attempt.rs`) until no transaction is left. After an attempt, each
//! transaction ends, stays for the next attempt or leaves the group. The loop ends because each
//! transaction has a deadline and a limit on its conflicts. When the group unlocks its keys, the
//! transactions that have waited for them form the next groups.

mod attempt;
mod declared_keys;
mod grouping;
mod guessing;
mod handover;
mod held_locks;
mod lock_queue;
mod pipeline_reads;
mod read_only;
mod space;
mod turn;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use kvstore_types::Timestamp;
use tokio::runtime::Handle;

use self::{
    attempt::ReadSource,
    grouping::split_by_keys,
    handover::Handover,
    held_locks::HeldLocks,
    lock_queue::{requeue, start_released},
    turn::{Turn, has_conflicting_write},
};
pub(super) use self::{grouping::combine_arrivals, lock_queue::watch_lock_queue};
use super::transaction::{AttemptOutcome, BoxedTransaction, Continuation, GroupKind};
use crate::{limits::RETRY_DELAY_MS_MAX, scheduler::Scheduler};

/// The number of conflicts after which a group still retries at once.
const IMMEDIATE_RETRIES_MAX: u32 = 2;

/// Dropping a group, even during a panic, releases its locks and starts the waiting transactions.
pub(super) struct TransactionGroup {
    scheduler: Arc<Scheduler>,
    kind: GroupKind,
    locks: HeldLocks,
    /// The transactions of the current attempt.
    transactions: Vec<BoxedTransaction>,
    /// The transactions that cannot share a commit. They run one at a time after the others.
    one_by_one: VecDeque<BoxedTransaction>,
    source: ReadSource,
    /// The time of the latest write that was newer than an attempt. The next one starts no earlier.
    earliest_time: Timestamp,
    turn: Turn,
    /// Set if the transactions have waited for their keys, so that more are likely to follow.
    handover: Option<Handover>,
}

impl TransactionGroup {
    /// Creates a group of transactions whose keys are locked.
    pub(super) fn new(
        scheduler: &Arc<Scheduler>,
        transactions: Vec<BoxedTransaction>,
        kind: GroupKind,
    ) -> Self {
        Self {
            scheduler: Arc::clone(scheduler),
            kind: if transactions.len() == 1 { GroupKind::Single } else { kind },
            locks: HeldLocks::of(&transactions),
            transactions,
            one_by_one: VecDeque::new(),
            source: ReadSource::Store,
            earliest_time: Timestamp::ZERO,
            turn: Turn::default(),
            handover: None,
        }
    }

    fn with_handover(mut self, handover: Option<Handover>) -> Self {
        self.handover = handover;
        self
    }

    /// Each group is a separate task, so a client that disconnects does not stop the other
    /// transactions.
    pub(super) fn spawn(self) {
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(self.run());
        }
    }

    async fn run(mut self) {
        if let Some(owner) =
            self.transactions.first_mut().and_then(|transaction| transaction.take_lock_owner())
        {
            // The transaction only wants the locks. They are released when its owner drops the
            // group.
            let _ = owner.send(Box::new(self));
            return;
        }

        let mut conflicts = 0;
        while !self.transactions.is_empty() {
            self.become_single_if_one_transaction_is_left();
            if self.needs_turn(conflicts) {
                Box::pin(self.take_turn()).await;
            }

            let outcome = self.attempt().await.unwrap_or_else(AttemptOutcome::GroupFailed);
            if matches!(outcome, AttemptOutcome::Committed) && self.one_by_one.is_empty() {
                self.turn = Turn::default();
                return self.finish().await;
            }

            self.take_next_steps(&outcome);
            if self.transactions.is_empty() {
                self.start_next_alone();
                conflicts = 0;
            } else if matches!(outcome, AttemptOutcome::Conflict) {
                conflicts += 1;
                back_off(conflicts).await;
            }
        }
    }

    /// A `Queued` group consists of transactions that left the lock queue together. Once only one
    /// remains, the group becomes `Single`, so that `next_step` treats it like any transaction that
    /// runs alone.
    fn become_single_if_one_transaction_is_left(&mut self) {
        if self.transactions.len() == 1 && self.kind == GroupKind::Queued {
            self.kind = GroupKind::Single;
        }
    }

    /// Makes the next of the transactions that run one at a time the current transaction, with a
    /// fresh read.
    fn start_next_alone(&mut self) {
        self.transactions.extend(self.one_by_one.pop_front());
        self.source = ReadSource::Store;
    }

    /// A group that only reads gets one more attempt first, which usually runs on a snapshot or on
    /// entries that cannot conflict again. A run after a wrong guess must keep its entries.
    fn needs_turn(&self, conflicts: u32) -> bool {
        (conflicts > 1 || has_conflicting_write(&self.transactions))
            && !matches!(self.source, ReadSource::DiscardedRun(_))
    }

    async fn take_turn(&mut self) {
        let has_turn =
            self.turn.acquire(&*self.scheduler.views.store, &mut self.transactions).await;
        if has_turn && !self.scheduler.views.store.capabilities().local_data {
            // The keys now stay unchanged without a snapshot, on which scripts could not guess.
            self.source = ReadSource::Store;
        }
    }

    /// Replies to the transactions after their commit, and passes the locks on. On busy keys, the
    /// group may first wait for its clients to send their next commands (`returning_clients.rs`).
    async fn finish(&mut self) {
        let scheduler = Arc::clone(&self.scheduler);
        let returning_clients = match &self.handover {
            Some(handover) if handover.is_store_waiting() => {
                scheduler.state.returning.expect(self.transactions.len(), handover.commit_time())
            }
            _ => None,
        };

        if let Some(returning_clients) = returning_clients {
            // The keys stay locked until the group is dropped, so the clients' next commands
            // gather in the lock queue and share one commit.
            self.take_next_steps(&AttemptOutcome::Committed);
            Box::pin(returning_clients).await;
        } else {
            // Unlock before replying, so that a client's next command finds its keys free.
            self.unlock();
            self.take_next_steps(&AttemptOutcome::Committed);
        }
    }

    /// Takes the next step for each transaction, based on its own outcome or else on the group's.
    fn take_next_steps(&mut self, outcome: &AttemptOutcome) {
        self.take_steps_if(outcome, |_| true);
    }

    /// Takes the next step for the transactions that have their own outcome. The others stay.
    fn take_steps_for_own_outcomes(&mut self) {
        if self.transactions.iter().any(|transaction| transaction.has_own_outcome()) {
            // Each of these transactions ignores the outcome of the group.
            self.take_steps_if(&AttemptOutcome::Invalidated, |transaction| {
                transaction.has_own_outcome()
            });
        }
    }

    fn take_steps_if(
        &mut self,
        outcome: &AttemptOutcome,
        is_due: impl Fn(&BoxedTransaction) -> bool,
    ) {
        let mut to_new_groups = Vec::new();
        let mut to_lock_queue = Vec::new();
        for mut transaction in std::mem::take(&mut self.transactions) {
            if !is_due(&transaction) {
                self.transactions.push(transaction);
                continue;
            }

            match transaction.end_attempt(outcome, self.kind) {
                None => {}
                Some(Continuation::Retry) => self.transactions.push(transaction),
                Some(Continuation::RunOneByOne) => self.one_by_one.push_back(transaction),
                Some(Continuation::Split) => to_new_groups.push(transaction),
                Some(Continuation::Requeue) => to_lock_queue.push(transaction),
                Some(Continuation::WaitForCache(write)) => {
                    self.scheduler.resubmit_after_wait(transaction, write);
                }
            }
        }

        if !to_new_groups.is_empty() {
            self.split_off(to_new_groups);
        }
        if !to_lock_queue.is_empty() {
            requeue(&self.scheduler, to_lock_queue);
        }
    }

    /// Starts new groups for these transactions, which take over their locks.
    fn split_off(&mut self, transactions: Vec<BoxedTransaction>) {
        self.locks.pass_to(&transactions);
        for transactions in split_by_keys(transactions) {
            let group = Self::new(&self.scheduler, transactions, GroupKind::Queued);
            group.with_handover(self.handover.as_ref().map(Handover::for_successor)).spawn();
        }
    }

    fn unlock(&mut self) {
        let handover = self.handover.take().unwrap_or_default();
        let ready = self.locks.release(&self.scheduler.state.locks);
        start_released(&self.scheduler, ready, &handover);
    }
}

impl Drop for TransactionGroup {
    fn drop(&mut self) {
        self.unlock();
    }
}

/// Waits for a random time, because nodes that retry in lockstep would conflict again.
async fn back_off(conflicts: u32) {
    if conflicts > IMMEDIATE_RETRIES_MAX {
        let delay_ms = getrandom::u32().unwrap_or_default() % conflicts.min(RETRY_DELAY_MS_MAX);
        tokio::time::sleep(Duration::from_millis(delay_ms.into())).await;
    }
}
