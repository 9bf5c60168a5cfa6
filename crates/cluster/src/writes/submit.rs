//! The retry rules for writes and transactions. A request goes to the current leader, which is this
//! node or another one (`forward.rs`). An attempt ends in one of these ways:
//!
//! - It has a result, which is returned.
//! - It was certainly not applied (`WriteReply::NotLeader`), so it is repeated.
//! - Its outcome is unknown. Only an idempotent request is then repeated.
//!
//! The retries end when the request is [overdue](crate::health::availability).

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use kvstore_embedded::replication::Replica;
use kvstore_storage::{RejectionReason, SpaceClass, StoreError};
use kvstore_types::{Outcome, RestoreBatch, RestoreOutcome, WriteBatch};
use tokio::time::{Instant, sleep, timeout};

use super::{
    forward::{Forwarder, RemoteLeader, Submission, SubmissionResult},
    leader::LeaderWrites,
};
use crate::{
    health::availability::Availability,
    raft::timing::{RETRY_PAUSE, RaftTiming},
    resources::Resources,
    role::{
        leadership::{KnownLeader, Leadership},
        lifecycle::Lifecycle,
    },
    transport::{
        batch_codec::{WriteReply, encode_batch, encode_restore},
        messages::{RESTORE, WRITE},
    },
};

/// The history of one request's failed attempts.
struct Attempts {
    started: Instant,
    first_failure: Option<Instant>,
    /// The error of the last attempt that may have been applied.
    uncertain: Option<StoreError>,
}

impl Attempts {
    fn start() -> Self {
        Self { started: Instant::now(), first_failure: None, uncertain: None }
    }

    /// Records an attempt that may have been applied. That attempt has already waited for its
    /// outcome, so its time counts toward the wait for a leader.
    fn record_uncertain(&mut self, error: StoreError) {
        self.uncertain = Some(error);
        self.first_failure = Some(self.started);
    }

    /// Returns when the wait for a leader began. The first call starts that wait if necessary.
    fn waiting_since(&mut self) -> Instant {
        *self.first_failure.get_or_insert_with(Instant::now)
    }

    /// Returns the error for the client. An attempt that may have been applied takes precedence
    /// over `last_error`, which would tell the client that the request was not applied.
    fn final_error(self, last_error: impl FnOnce() -> StoreError) -> StoreError {
        self.uncertain.unwrap_or_else(last_error)
    }
}

/// The entry point of every write, on a follower as well as on the leader.
pub(crate) struct Submitter<E: Replica> {
    /// Set near the end of a shutdown, so that this node's writes are no longer sent or repeated.
    rejects_writes: AtomicBool,

    timing: RaftTiming,
    lifecycle: Arc<Lifecycle>,
    leadership: Arc<Leadership<E>>,
    availability: Arc<Availability<E>>,
    leader_writes: Arc<LeaderWrites<E>>,
    forwarder: Arc<Forwarder<E>>,
}

impl<E: Replica> Submitter<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        lifecycle: &Arc<Lifecycle>,
        leadership: &Arc<Leadership<E>>,
        availability: &Arc<Availability<E>>,
        leader_writes: &Arc<LeaderWrites<E>>,
        forwarder: &Arc<Forwarder<E>>,
    ) -> Self {
        Self {
            rejects_writes: AtomicBool::new(false),
            timing: resources.timing,
            lifecycle: Arc::clone(lifecycle),
            leadership: Arc::clone(leadership),
            availability: Arc::clone(availability),
            leader_writes: Arc::clone(leader_writes),
            forwarder: Arc::clone(forwarder),
        }
    }

    /// Submits a batch to the leader, which may be this node or another one.
    pub(crate) async fn write(
        &self,
        batch: Arc<WriteBatch>,
        class: SpaceClass,
    ) -> Result<Outcome, StoreError> {
        if !batch.receipts().is_empty() {
            // A batch with receipts holds transactions that other nodes have forwarded to this
            // node. Only those nodes may repeat them, so the batch gets one local attempt.
            return match self.leader_writes.write_locally(batch, class).await {
                WriteReply::Done(result) => result,
                WriteReply::NotLeader => Err(RejectionReason::NoLeader.into()),
            };
        }

        let request = Submission {
            kind: WRITE,
            bytes: batch.weight(),
            encode: &|| encode_batch(&batch, class),
            is_idempotent: batch.idempotency().is_some(),
            is_abandoned: &|| false,
        };
        self.submit(request, || self.leader_writes.write_locally(Arc::clone(&batch), class)).await
    }

    /// Submits a restore batch to the leader. It is always safe to retry, because entries that
    /// already exist are not written again.
    pub(crate) async fn restore(
        &self,
        batch: Arc<RestoreBatch>,
    ) -> Result<RestoreOutcome, StoreError> {
        let request = Submission {
            kind: RESTORE,
            bytes: batch.weight(),
            encode: &|| encode_restore(&batch),
            is_idempotent: true,
            is_abandoned: &|| false,
        };
        self.submit(request, || self.leader_writes.restore_locally(Arc::clone(&batch))).await
    }

    /// See [`kvstore_storage::Store::reject_waiting_writes`].
    pub(crate) async fn reject_waiting_writes(&self) {
        self.rejects_writes.store(true, Ordering::Relaxed);
        if let Some(writer) = self.leadership.serving_writer() {
            writer.committer.reject_waiting();
        }

        let leader = self.leadership.leader();
        if let KnownLeader::Remote { id, url, term } = leader {
            let leader = RemoteLeader { id, url: &url, term };
            let _ = timeout(self.timing.request(), self.forwarder.revoke_requests(leader)).await;
        }
    }

    /// Repeats a request until it has an outcome. `local` handles it unless another node is the
    /// leader.
    pub(super) async fn submit<T: SubmissionResult, F: Future<Output = WriteReply<T>>>(
        &self,
        request: Submission<'_>,
        local: impl Fn() -> F,
    ) -> Result<T, StoreError> {
        let mut attempts = Attempts::start();
        loop {
            if let Some(reason) = self.write_rejection_reason() {
                return Err(attempts.final_error(|| reason.into()));
            }

            let leader = self.leadership.leader();
            let reply = match leader {
                KnownLeader::Remote { id, url, term } => {
                    self.forwarder.forward(RemoteLeader { id, url: &url, term }, &request).await
                }
                KnownLeader::Local(_) | KnownLeader::None => local().await,
            };

            match reply {
                WriteReply::Done(Ok(outcome)) => return Ok(outcome),
                WriteReply::Done(Err(error)) => {
                    if !request.may_repeat_after(&error) {
                        return Err(attempts.final_error(|| error));
                    }
                    attempts.record_uncertain(error);
                }
                WriteReply::NotLeader => {}
            }

            sleep(RETRY_PAUSE).await;
            let waiting_since = attempts.waiting_since();
            if self.availability.is_overdue(waiting_since) || (request.is_abandoned)() {
                return Err(attempts.final_error(|| self.availability.leader_timeout_error()));
            }
        }
    }

    /// Returns the reason why this node must not send or repeat a write, if there is one.
    fn write_rejection_reason(&self) -> Option<RejectionReason> {
        if let Some(reason) = self.lifecycle.unavailable_reason() {
            return Some(reason);
        }
        self.rejects_writes.load(Ordering::Relaxed).then_some(RejectionReason::ShuttingDown)
    }
}
