//! One transaction with the state of its attempts: how it executes on a view, and what follows from
//! the outcome of each attempt.
//!
//! A transaction has two separate limits:
//!
//! - Its deadline covers all waiting and retrying. After the deadline, it is `Overdue`.
//! - Its time limit covers one execution, so that it cannot delay others. After that limit, it is
//!   `TooSlow`, and starts again on a blocking thread or in a separate group.

use std::time::{Duration, Instant};

use foldhash::HashSet;
use kvstore_storage::{RejectionReason, TimeLimits};
use kvstore_structures::{
    Interruption, KeyUsage, ServiceError, TransactionView, ViewError, limits::GuessAllowance,
};
use kvstore_types::Key;
use tokio::sync::oneshot;

use super::{
    key_locks::LockRequest,
    spec::{ReadRequirement, TransactionSpec},
};
use crate::{
    admission::cache::DelayedWrite,
    limits::{GUESS_ALLOWANCES, INLINE_TIME_STEPS},
};

pub(super) type BoxedTransaction = Box<Transaction<dyn TransactionWork>>;

/// Keeps some keys locked until it is dropped.
pub(crate) type LockGuard = Box<dyn Send>;

pub(super) struct Transaction<W: ?Sized> {
    id: u64,
    spec: TransactionSpec,
    state: RetryState,
    /// The number of runs on wrong guesses since the last conflict, or `None` if the transaction has
    /// stopped guessing.
    wrong_runs: Option<usize>,
    /// The reads and writes of the latest execution.
    usage: KeyUsage,
    /// Set if the attempt has ended earlier for this transaction than for its group.
    own_outcome: Option<AttemptOutcome>,
    /// If this is set, the transaction passes its locks on instead of executing.
    lock_owner: Option<oneshot::Sender<LockGuard>>,
    has_waited_for_cache: bool,
    work: W,
}

/// A transaction's closure and the channel for returning its result to the session.
pub(super) trait TransactionWork: Send {
    /// Runs the closure and stores its result. Returns `false` if its writes must be rolled back.
    fn run(&mut self, view: &mut TransactionView) -> bool;

    /// Replaces the result of the latest run, whose writes the view has rejected.
    fn replace_result(&mut self, error: ViewError);
    /// Sends the last result if it was committed, and otherwise the reason why it was not.
    fn finish(&mut self, end: TransactionEnd);
}

/// How a transaction has ended.
pub(super) enum TransactionEnd {
    Committed,
    /// Every attempt conflicted.
    GaveUp,
    Failed(ServiceError),
}

/// Where and with which other transactions a transaction runs. A transaction only ever moves down
/// this list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SchedulingMode {
    /// It is known to be short, so it has no time limit and never waits behind scripts for a thread.
    Quick,
    /// It may be slow, and tries an async worker under a time limit. Short scripts need this,
    /// because a thread costs more than they do.
    Trial,
    /// It runs on a blocking thread, under a time limit if it shares its group.
    Thread,
    /// It runs on a blocking thread in a group of one.
    Alone,
}

impl SchedulingMode {
    pub(super) const fn needs_thread(self) -> bool {
        matches!(self, Self::Thread | Self::Alone)
    }
}

#[derive(Debug, Clone, Copy)]
struct RetryState {
    mode: SchedulingMode,
    /// The number of conflicts on keys that the transaction used.
    conflicts: u32,
    conflicts_max: u32,
    /// Whether its latest execution wrote anything.
    has_written: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GroupKind {
    Single,
    /// The transactions left the lock queue together, and are connected by shared keys.
    Queued,
    /// Several single or queued groups that share no keys with each other.
    Combined,
}

/// How one attempt ended for a transaction.
#[derive(Debug, Clone)]
pub(super) enum AttemptOutcome {
    /// The transaction's result is valid, and any writes are durable.
    Committed,
    /// A key that the group read has changed.
    Conflict,
    /// The transaction must run again, for one of three reasons:
    ///
    /// - The group has run on a wrong guess.
    /// - Another transaction has left the group, but the batch contained that transaction's writes.
    /// - The group read without waiting for this node to catch up with the cluster. Only a commit
    ///   can validate such reads, but the group has nothing to write.
    Invalidated,
    /// The transaction must wait for a read, or its group ran out of time before the transaction
    /// began.
    NeedsThread,
    /// The transaction has exceeded the time limit for one execution.
    TooSlow,
    /// Another transaction holds or awaits a key that this one used without declaring it.
    MissingLocks,
    /// The transactions cannot share a commit or a thread.
    CannotShare,
    /// The group's batch must wait for the cache.
    CacheFull(DelayedWrite),
    /// The transaction has passed its deadline for waiting and retrying.
    Overdue,
    /// An error that concerns only this transaction.
    Failed(ServiceError),
    /// An error of the group's read or commit.
    GroupFailed(ServiceError),
}

#[derive(Debug)]
enum NextStep {
    Reply,
    Fail(ServiceError),
    /// Report that every attempt conflicted.
    GiveUp,
    /// Run again in the same group.
    Retry,
    /// Return to the transaction's original place in the lock queue.
    Requeue(SchedulingMode),
    /// Leave a combined group. The transaction's original single or queued group continues at once
    /// on its own, and keeps its locks.
    Split,
    /// Run with a commit of its own after the earlier transactions of the group. The group keeps
    /// all of its locks until then.
    RunOneByOne,
    /// Give up the locks, wait for the cache, and start again.
    WaitForCache(DelayedWrite),
}

impl<W> Transaction<W> {
    pub(super) fn new(id: u64, spec: TransactionSpec, mode: SchedulingMode, work: W) -> Box<Self> {
        Box::new(Self {
            id,
            state: RetryState {
                mode,
                conflicts: 0,
                conflicts_max: spec.retries,
                has_written: false,
            },
            spec,
            wrong_runs: Some(0),
            usage: KeyUsage::default(),
            own_outcome: None,
            lock_owner: None,
            has_waited_for_cache: false,
            work,
        })
    }

    /// Makes the transaction only lock its keys, and returns the channel that receives the guard.
    pub(super) fn pass_locks_on(&mut self) -> oneshot::Receiver<LockGuard> {
        let (owner, guard) = oneshot::channel();
        self.lock_owner = Some(owner);
        guard
    }
}

impl Transaction<dyn TransactionWork> {
    pub(super) const fn spec(&self) -> &TransactionSpec {
        &self.spec
    }

    pub(super) const fn usage(&self) -> &KeyUsage {
        &self.usage
    }

    pub(super) const fn take_lock_owner(&mut self) -> Option<oneshot::Sender<LockGuard>> {
        self.lock_owner.take()
    }

    pub(super) fn deadline(&mut self, now: Instant, limits: &TimeLimits) -> Instant {
        *self.spec.deadline.get_or_insert_with(|| now + limits.lock_wait)
    }

    /// Moves the transaction to `mode`, unless it already has a slower one.
    pub(super) fn slow_down_to(&mut self, mode: SchedulingMode) {
        self.state.mode = self.state.mode.max(mode);
    }

    /// Runs the closure once. Its result is valid if the group's commit succeeds, unless this gives
    /// the transaction its own outcome, in which case it has left no writes in the view.
    /// `group_end` is the time limit that the transactions of a group share, if there are several.
    pub(super) fn execute(
        &mut self,
        view: &mut TransactionView,
        now: Instant,
        group_end: Option<Instant>,
    ) {
        self.own_outcome = self.execute_within_limits(view, now, group_end);
    }

    fn execute_within_limits(
        &mut self,
        view: &mut TransactionView,
        now: Instant,
        group_end: Option<Instant>,
    ) -> Option<AttemptOutcome> {
        if now > self.deadline(now, view.time_limits()) {
            return Some(AttemptOutcome::Overdue);
        }
        let is_group_out_of_time = group_end.is_some_and(|end| now >= end);
        if is_group_out_of_time && self.state.mode != SchedulingMode::Quick {
            // Groups have more time on a thread, so more transactions can share each commit on a
            // busy key.
            return Some(AttemptOutcome::NeedsThread);
        }

        // Record that the transaction has had a thread. If it is still too slow, it then gets its
        // own group instead of another try on a shared thread.
        if self.state.mode == SchedulingMode::Trial && view.is_on_thread() {
            self.state.mode = SchedulingMode::Thread;
        }

        let time_limit = self.time_limit(view, now, group_end);
        let work = &mut self.work;
        let is_kept = view
            .run_transaction(&self.spec.caller, now, time_limit, |view| work.run(view))
            .unwrap_or_else(|error| {
                work.replace_result(error);
                false
            });
        self.usage = view.take_usage();
        self.state.has_written = self.usage.writes > 0;

        if !is_kept {
            return outcome_after_rollback(view, time_limit);
        }
        // A transaction that has only read one stored entry has nothing to validate, so it ends now.
        view.try_detach_single_read(&self.usage).then_some(AttemptOutcome::Committed)
    }

    /// Returns the time at which the transaction must stop so that it does not delay others, if any.
    fn time_limit(
        &self,
        view: &TransactionView,
        now: Instant,
        group_end: Option<Instant>,
    ) -> Option<Instant> {
        if self.state.mode == SchedulingMode::Quick {
            return None;
        }
        if view.is_on_thread() {
            return group_end;
        }

        // On an async worker, a transaction with many steps gets proportionally more time.
        let factor = 1 + (self.spec.steps / INLINE_TIME_STEPS) as u32;
        Some(now + view.time_limits().inline * factor)
    }

    /// Returns how much the transaction may guess in its next run.
    pub(super) fn guess_allowance(&self) -> GuessAllowance {
        self.wrong_runs.and_then(|runs| GUESS_ALLOWANCES.get(runs)).copied().unwrap_or_default()
    }

    /// Forgets the result of a run on wrong guesses.
    pub(super) fn discard_run(&mut self) {
        self.wrong_runs = self.wrong_runs.map(|runs| runs + 1);
        if !self.leaves_without_result() {
            self.own_outcome = None;
        }
    }

    /// Makes all further runs read instead of guessing. The time that the guesses have cost does not
    /// count against the deadline, so that they cannot make the transaction fail.
    pub(super) fn stop_guessing(&mut self, lost_time: Duration) {
        self.wrong_runs = None;
        self.spec.deadline = self.spec.deadline.map(|deadline| deadline + lost_time);
    }

    pub(super) const fn has_waited_for_cache(&self) -> bool {
        self.has_waited_for_cache
    }

    /// Moves the transaction to the end of the lock queue. The wait does not count against its deadline.
    pub(super) fn end_cache_wait(&mut self, id: u64, waited: Duration) {
        self.id = id;
        self.has_waited_for_cache = true;
        self.spec.deadline = self.spec.deadline.map(|deadline| deadline + waited);
    }

    /// Returns whether the transaction leaves its group for a reason that says nothing about the data.
    pub(super) const fn leaves_without_result(&self) -> bool {
        use AttemptOutcome::{NeedsThread, Overdue, TooSlow};
        matches!(self.own_outcome, Some(NeedsThread | TooSlow | Overdue))
    }

    /// Returns whether the latest execution has used no key that the transaction has not locked.
    pub(super) fn used_only_declared_keys(&self) -> bool {
        // A quick transaction may not use undeclared keys, so it needs no check.
        self.state.mode == SchedulingMode::Quick
            || self.spec.keys.iter().map(|(key, _)| key).eq(&self.usage.keys)
    }

    /// Makes the transaction wait for the locks of all keys that its latest execution has used.
    pub(super) fn require_locks_of_used_keys(&mut self) {
        let declared: HashSet<Key> = self.spec.keys.iter().map(|(key, _)| key.clone()).collect();
        let undeclared = self.usage.keys.iter().filter(|key| !declared.contains(*key));
        self.spec.keys.extend(undeclared.map(|key| (key.clone(), ReadRequirement::Nothing)));
        self.own_outcome = Some(AttemptOutcome::MissingLocks);
    }

    /// Counts a conflict if the transaction has read anything and used one of the changed keys.
    pub(super) fn count_conflict(&mut self, changed_keys: &HashSet<Key>) {
        if self.usage.has_read && self.usage.keys.iter().any(|key| changed_keys.contains(key)) {
            self.state.conflicts += 1;
        }

        // The next attempt knows no entries, so it needs all of its runs again.
        self.wrong_runs = self.wrong_runs.and(Some(0));
    }

    pub(super) const fn has_conflicting_write(&self) -> bool {
        self.state.conflicts > 0 && self.state.has_written
    }

    pub(super) fn fail_alone(&mut self, error: ServiceError) {
        self.own_outcome = Some(AttemptOutcome::Failed(error));
    }

    pub(super) const fn has_own_outcome(&self) -> bool {
        self.own_outcome.is_some()
    }

    /// Chooses the step after an attempt, from the transaction's own outcome or else from that of
    /// its group. Returns `None` if the transaction has ended, and its session has the result.
    pub(super) fn end_attempt(
        &mut self,
        group_outcome: &AttemptOutcome,
        kind: GroupKind,
    ) -> Option<Continuation> {
        let own_outcome = self.own_outcome.take();
        let end = match next_step(own_outcome.as_ref().unwrap_or(group_outcome), self.state, kind) {
            NextStep::Reply => TransactionEnd::Committed,
            NextStep::GiveUp => TransactionEnd::GaveUp,
            NextStep::Fail(error) => TransactionEnd::Failed(error),
            NextStep::Retry => return Some(Continuation::Retry),
            NextStep::RunOneByOne => return Some(Continuation::RunOneByOne),
            NextStep::Split => return Some(Continuation::Split),
            NextStep::WaitForCache(write) => return Some(Continuation::WaitForCache(write)),
            NextStep::Requeue(mode) => {
                self.state.mode = mode;
                return Some(Continuation::Requeue);
            }
        };

        self.work.finish(end);
        None
    }
}

/// The kinds of [`NextStep`] that the group must carry out, because they lead to another attempt.
pub(super) enum Continuation {
    Retry,
    RunOneByOne,
    Split,
    Requeue,
    WaitForCache(DelayedWrite),
}

impl LockRequest for BoxedTransaction {
    fn id(&self) -> u64 {
        self.id
    }

    fn keys(&self) -> impl Iterator<Item = &Key> {
        self.spec.keys.iter().map(|(key, _)| key)
    }

    fn mode(&self) -> SchedulingMode {
        self.state.mode
    }
}

fn outcome_after_rollback(
    view: &mut TransactionView,
    time_limit: Option<Instant>,
) -> Option<AttemptOutcome> {
    match view.take_interruption() {
        Some(Interruption::NeedsThread) => Some(AttemptOutcome::NeedsThread),
        Some(Interruption::ReadFailed(error)) => Some(AttemptOutcome::Failed(error)),
        Some(Interruption::CutShort) => Some(AttemptOutcome::Invalidated),
        // The closure's error is its result, and needs no commit.
        Some(Interruption::GaveUp) => Some(AttemptOutcome::Committed),
        None if time_limit.is_some_and(|limit| Instant::now() >= limit) => {
            Some(AttemptOutcome::TooSlow)
        }
        // The closure's own error is its result, which is valid once the commit has checked its
        // reads.
        None => None,
    }
}

/// Chooses what happens to a transaction after an attempt.
fn next_step(outcome: &AttemptOutcome, transaction: RetryState, group: GroupKind) -> NextStep {
    use SchedulingMode::{Alone, Quick, Thread, Trial};

    match outcome {
        AttemptOutcome::Committed => NextStep::Reply,
        AttemptOutcome::Conflict => after_conflict(transaction, group),
        AttemptOutcome::Invalidated => NextStep::Retry,
        AttemptOutcome::NeedsThread => NextStep::Requeue(transaction.mode.max(Thread)),
        AttemptOutcome::TooSlow => match transaction.mode {
            Quick | Trial => NextStep::Requeue(Thread),
            Thread | Alone => NextStep::Requeue(Alone),
        },
        AttemptOutcome::MissingLocks => NextStep::Requeue(transaction.mode),
        AttemptOutcome::CacheFull(write) if group == GroupKind::Single => {
            NextStep::WaitForCache(*write)
        }
        AttemptOutcome::CannotShare | AttemptOutcome::CacheFull(_) => match group {
            GroupKind::Combined => NextStep::Split,
            GroupKind::Queued | GroupKind::Single => NextStep::RunOneByOne,
        },
        AttemptOutcome::Overdue => {
            if transaction.conflicts > 0 {
                NextStep::GiveUp
            } else {
                NextStep::Fail(RejectionReason::WriteQueueTimeout.into())
            }
        }
        AttemptOutcome::Failed(error) => NextStep::Fail(error.clone()),
        AttemptOutcome::GroupFailed(error) => after_group_failure(error, transaction, group),
    }
}

fn after_conflict(transaction: RetryState, group: GroupKind) -> NextStep {
    if transaction.conflicts > transaction.conflicts_max {
        NextStep::GiveUp
    } else if group == GroupKind::Combined {
        // The transactions for other keys must not keep repeating because of this conflict.
        NextStep::Split
    } else {
        NextStep::Retry
    }
}

fn after_group_failure(
    error: &ServiceError,
    transaction: RetryState,
    group: GroupKind,
) -> NextStep {
    let may_succeed_separately = may_spare_some_transactions(error);

    // A transaction that wrote nothing can be repeated even if the outcome of the commit is unknown.
    if group == GroupKind::Combined && (may_succeed_separately || !transaction.has_written) {
        return NextStep::Split;
    }
    if group == GroupKind::Queued && may_succeed_separately {
        return NextStep::RunOneByOne;
    }
    NextStep::Fail(error.clone())
}

/// Returns whether some transactions may succeed if they run separately. For example, a full disk
/// still accepts a delete, and a store error such as corruption may concern only one key. Nothing
/// was applied after these errors, so the transactions can safely run again.
fn may_spare_some_transactions(error: &ServiceError) -> bool {
    error.may_succeed_in_parts() || error.spares_reads() || matches!(error, ServiceError::Store(_))
}

#[cfg(test)]
mod tests {
    use kvstore_storage::StoreError;

    use super::{AttemptOutcome::*, GroupKind::*, SchedulingMode::*, *};

    /// Returns each outcome with the steps for a single, a queued and a combined group.
    fn expected_steps(transaction: RetryState) -> Vec<(AttemptOutcome, [&'static str; 3])> {
        let modes = ["Requeue(Quick)", "Requeue(Trial)", "Requeue(Thread)", "Requeue(Alone)"];
        let requeue =
            |next: [SchedulingMode; 4]| [modes[next[transaction.mode as usize] as usize]; 3];
        let retry = ["Retry", "Retry", "Split"];
        let mut rows = vec![
            (Committed, ["Reply"; 3]),
            (Conflict, [retry, retry, ["GiveUp"; 3]][transaction.conflicts as usize]),
            (Invalidated, ["Retry"; 3]),
            (NeedsThread, requeue([Thread, Thread, Thread, Alone])),
            (TooSlow, requeue([Thread, Thread, Alone, Alone])),
            (MissingLocks, requeue([Quick, Trial, Thread, Alone])),
            (CannotShare, ["RunOneByOne", "RunOneByOne", "Split"]),
            (CacheFull(DelayedWrite::default()), ["WaitForCache", "RunOneByOne", "Split"]),
            (Overdue, [["Fail", "GiveUp", "GiveUp"][transaction.conflicts as usize]; 3]),
        ];
        let separate = ["Fail", "RunOneByOne", "Split"];
        let shared = ["Fail", "Fail", if transaction.has_written { "Fail" } else { "Split" }];
        let mut errors = vec![
            (StoreError::from(RejectionReason::DiskFull), separate),
            (RejectionReason::DatabaseReadOnly.into(), separate),
            (RejectionReason::DataDamaged.into(), separate),
            (RejectionReason::MemoryFull.into(), separate),
            (RejectionReason::LeaderOutdated.into(), separate),
            (StoreError::TooLarge { limit: 1 }, separate),
            (StoreError::Corrupt("one key".into()), separate),
            (RejectionReason::NoLeader.into(), shared),
            (RejectionReason::WriteQueueFull.into(), shared),
        ];
        // A write that may have been applied never runs again, whatever the reason.
        errors
            .extend(RejectionReason::ALL.iter().map(|reason| (reason.outcome_unknown(""), shared)));
        for (error, steps) in errors {
            rows.push((Failed(error.clone().into()), ["Fail"; 3]));
            rows.push((GroupFailed(error.into()), steps));
        }
        rows
    }

    #[test]
    fn every_outcome_has_the_documented_step_in_every_state() {
        for mode in [Quick, Trial, Thread, Alone] {
            for (conflicts, has_written) in (0..=2).flat_map(|n| [(n, false), (n, true)]) {
                let transaction = RetryState { mode, conflicts, conflicts_max: 1, has_written };
                for (outcome, steps) in expected_steps(transaction) {
                    for (group, expected) in [Single, Queued, Combined].into_iter().zip(steps) {
                        let step = format!("{:?}", next_step(&outcome, transaction, group));
                        assert!(
                            step.starts_with(expected),
                            "{outcome:?}, {transaction:?}, {group:?}: {step}"
                        );
                    }
                }
            }
        }
    }
}
