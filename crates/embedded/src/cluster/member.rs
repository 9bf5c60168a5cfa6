//! `Member`: a node of a cluster. It applies what the nodes have agreed on, has the leader order its clients' writes, and orders those of all
//! while it leads itself.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kvstore_storage::{Budget, Clock, Reason, StoreError};
use kvstore_types::{Outcome, RestoreBatch, RestoreOutcome, WriteBatch};
use openraft::{Instant as _, async_runtime::WatchReceiver as _};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    batch_codec::{Answer, Sent, decode_answer, encode_batch, encode_restore},
    contacts::Contacts,
    exclusion::Exclusion,
    intake::Intake,
    leader::Leader,
    link::CallError,
    log_ends::LogEnds,
    messages::{FAILED, RESTORE, TIMED_WRITE, WRITE, version_of},
    peers::{Peers, Purpose},
    quorum_log::QuorumLog,
    readiness::Readiness,
    replica::Replica,
    snapshot::Snapshots,
    state_machine::{Raft, StateMachine},
};
use crate::{limits::LEADER_WAIT_MS_MAX, mutant, reads::Reads, writer::Writer};

/// How long the answer to a write waits until this node has applied it too.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
/// A leader that no majority has answered for this long has lost it.
const QUORUM_SILENCE_MAX: Duration = Duration::from_secs(2);
/// Between two tries, where nothing tells that it is time for the next.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Says why new connections to this node fail, while they do.
pub type ListenerProblem = Arc<dyn Fn() -> Option<String> + Send + Sync>;

pub(crate) struct Member<E: Replica> {
    pub(super) id: u64,
    pub(super) engine: Arc<E>,
    pub(super) reads: Reads<E>,
    pub(super) raft: Raft,
    pub(super) log: Arc<QuorumLog>,
    pub(super) state: StateMachine,
    pub(super) peers: Arc<Peers>,
    pub(super) snapshots: Snapshots,
    pub(super) intake: Intake,
    pub(super) contacts: Contacts,
    pub(super) exclusion: Exclusion,
    pub(super) log_ends: LogEnds,
    pub(super) readiness: Readiness,
    /// Its data directory.
    pub(super) root: PathBuf,
    /// What keeps the first formation of the cluster.
    pub(super) awaited: Mutex<Option<String>>,
    /// How far the clock of this machine is ahead of the cluster's time, in microseconds, once that is known.
    pub(super) clock_ahead: Mutex<Option<i64>>,
    /// Held while this node changes the voters.
    pub(super) changing_voters: tokio::sync::Mutex<()>,
    /// Set once the first round of polls is checked (`divergence.rs`).
    pub(super) vetted: CancellationToken,
    /// It has ended its work in order to be opened again.
    pub(super) is_reopening: AtomicBool,
    /// It counts the time of the cluster: that of its leader.
    pub(super) clock: Arc<dyn Clock>,
    /// Memory for what is in flight.
    pub(super) budget: Budget,
    pub(super) leader: watch::Sender<Leader>,
    /// There is one while this node leads.
    pub(super) writer: watch::Sender<Option<Arc<Writer<E>>>>,
    pub(super) stopping: CancellationToken,
    /// The cluster's nodes as they were named when this one was started.
    pub(super) nodes: Vec<String>,
    pub(super) listener_problem: Option<ListenerProblem>,
}

/// A write that can be tried at one node after the other.
struct Request<'a, E: Replica, T> {
    /// Sent twice, it is applied once.
    is_repeatable: bool,
    kind: u8,
    /// Its size, about.
    bytes: u64,
    encode: &'a (dyn Fn() -> Bytes + Send + Sync),
    apply: &'a (dyn Fn(Arc<Writer<E>>) -> BoxFuture<'a, Result<T, StoreError>> + Send + Sync),
}

impl<E: Replica> Member<E> {
    /// Has the leader order a batch, wherever it is.
    pub(crate) async fn write(&self, batch: Arc<WriteBatch>) -> Result<Outcome, StoreError> {
        let request = Request {
            is_repeatable: batch.idempotency().is_some(),
            kind: if batch.has_whole_seconds() { WRITE } else { TIMED_WRITE },
            bytes: batch.weight() as u64,
            encode: &|| encode_batch(&batch),
            apply: &|writer| Box::pin(async { self.write_here(writer, Arc::clone(&batch)).await }),
        };
        self.submit(request).await
    }

    /// The same for entries that are restored: those that are there already are not written again.
    pub(crate) async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        let request = Request {
            is_repeatable: true,
            kind: RESTORE,
            bytes: batch.weight() as u64,
            encode: &|| encode_restore(&batch),
            apply: &|writer| Box::pin(async { self.restore_here(writer, Arc::clone(&batch)).await }),
        };
        self.submit(request).await
    }

    pub(super) async fn write_here(&self, writer: Arc<Writer<E>>, batch: Arc<WriteBatch>) -> Result<Outcome, StoreError> {
        if !batch.only_deletes() {
            self.check_room_of_majority()?;
        }
        writer.write(batch, &self.reads).await.map_err(|error| self.blame_quorum(error))
    }

    pub(super) async fn restore_here(&self, writer: Arc<Writer<E>>, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        self.check_room_of_majority()?;
        writer.restore(batch).await.map_err(|error| self.blame_quorum(error))
    }

    /// Keeps the disks of the others from running full, as the writer does with this node's.
    fn check_room_of_majority(&self) -> Result<(), StoreError> {
        let voters = || self.membership().voter_ids().collect();
        Ok(self.log.raft_log.followers().check_room(voters)?)
    }

    /// Ends this node's work, for a store that is opened again in the same process.
    pub(super) fn reopen(&self, reason: String) {
        self.is_reopening.store(true, Ordering::Release);
        self.state.fail(reason);
    }

    /// This node's writer, while it leads and may serve.
    pub(super) fn own_writer(&self) -> Option<Arc<Writer<E>>> {
        let writer = self.writer.borrow().clone()?;
        (self.leads() && !self.exclusion.keeps_out() && !self.state.is_in_doubt()).then_some(writer)
    }

    /// The committer can't tell a missing majority from a slow disk: corrects its reason where no majority has answered lately.
    fn blame_quorum(&self, error: StoreError) -> StoreError {
        let acknowledged = self.raft.metrics().borrow_watched().last_quorum_acked;
        match error.refused_for() {
            _ if acknowledged.is_some_and(|at| at.elapsed() < QUORUM_SILENCE_MAX) => error,
            Some(Reason::WriteQueueFull | Reason::WriteQueueTimeout | Reason::WriteStalled) => Reason::NoMajority.into(),
            None if !error.is_not_applied() => Reason::NoMajority.outcome_unknown("the write was proposed, and not confirmed"),
            _ => error,
        }
    }

    async fn submit<T: Sent>(&self, request: Request<'_, E, T>) -> Result<T, StoreError> {
        let deadline = Instant::now() + Duration::from_millis(LEADER_WAIT_MS_MAX);
        let (mut leader, mut writer) = (self.leader.subscribe(), self.writer.subscribe());
        let mut uncertain = None;
        loop {
            if let Some(reason) = self.impediment() {
                return Err(uncertain.unwrap_or_else(|| reason.into()));
            }
            let at = leader.borrow_and_update().clone();
            let own = writer.borrow_and_update().clone();
            let answer = match (at, own) {
                (Leader::Here(_), Some(writer)) => from_writer((request.apply)(writer).await),
                (Leader::There { id, url, .. }, _) => self.forward(id, &url, &request).await,
                _ => Answer::NotLeading,
            };
            match answer {
                Answer::Done(Err(error @ StoreError::Unknown(_))) if request.is_repeatable => uncertain = Some(error),
                // That a repeat was not applied says nothing of the first try.
                Answer::Done(Err(error)) => return Err(uncertain.unwrap_or(error)),
                Answer::Done(done) => return done,
                Answer::NotLeading => {}
            }
            if Instant::now() >= deadline {
                let leader = self.leader.borrow().clone();
                if matches!(leader, Leader::There { id, .. } if self.peers.version(id) < version_of(request.kind)) {
                    return Err(uncertain.unwrap_or(Reason::LeaderOutdated.into()));
                }
                return Err(uncertain.unwrap_or_else(|| self.refusal()));
            }
            tokio::select! {
                _ = leader.changed() => {}
                _ = writer.changed() => {}
                () = tokio::time::sleep(RETRY_PAUSE) => {}
            }
        }
    }

    async fn forward<T: Sent>(&self, id: u64, url: &str, request: &Request<'_, E, T>) -> Answer<T> {
        let Some(_room) = self.budget.reserve(request.bytes) else {
            return Answer::Done(Err(Reason::MemoryFull.into()));
        };
        match self.peers.call(id, url, Purpose::Writes, request.kind, (request.encode)()).await {
            // The leader could not read the call, and has done nothing: it has an older version, which lacks this form of write.
            Ok(answer) if answer.kind == FAILED => {
                Answer::Done(Err(Reason::LeaderOutdated.caused_by(String::from_utf8_lossy(&answer.body))))
            }
            Ok(answer) => match decode_answer(answer.body) {
                Ok((answer, applied)) => {
                    // So that the client finds here what it wrote here, also by reads that ask no other node.
                    let mut here = self.state.applied();
                    let _ = timeout(CATCH_UP_MAX, here.wait_for(|here| *here >= applied)).await;
                    if let Answer::Done(Err(error)) = answer { Answer::Done(Err(error.at_node(url))) } else { answer }
                }
                Err(error) => Answer::Done(Err(Reason::LeaderUnreachable.outcome_unknown(format!("its answer: {error}")))),
            },
            Err(CallError::NotSent(_)) => Answer::NotLeading,
            Err(CallError::Lost) if mutant::is("errors-mean-not-applied") => Answer::NotLeading,
            Err(error @ CallError::Lost) => Answer::Done(Err(Reason::LeaderUnreachable.outcome_unknown(error))),
        }
    }
}

/// What a writer refuses since it is ending was not applied, and may go elsewhere.
pub(super) fn from_writer<T>(done: Result<T, StoreError>) -> Answer<T> {
    match done {
        Err(error) if matches!(error.refused_for(), Some(Reason::NoLeader | Reason::StoreFailed | Reason::ShuttingDown)) => {
            Answer::NotLeading
        }
        done => Answer::Done(done),
    }
}
