//! The retry rules for writes and transactions. A request goes to the current leader, and is
//! repeated whenever it is known not to have been applied. If the leader's reply is lost, the log
//! provides the outcome (`receipts.rs`).
//!
//! A forwarded attempt carries an ID, and the leader logs a *receipt* with that ID when it commits
//! the request. An attempt ends in one of these ways:
//!
//! - The reply or the receipt arrives, and its result is returned.
//! - The attempt was certainly not applied, so it is repeated. `WriteReply::NotLeader` stands for
//!   all such cases, including an unreachable leader and a term that ended without a receipt.
//! - The reply is lost. This node then asks the leader to *revoke* the request, which is a promise
//!   not to commit it any more. Once the leader agrees, one of the first two cases applies.
//! - The outcome stays unknown. Only an idempotent request is then repeated.
//!
//! The retries end when the request has waited too long for a leader (`is_overdue`).

use std::{
    pin::{Pin, pin},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use kvstore_embedded::replication::{Replica, mutant};
use kvstore_storage::{RejectionReason, SpaceClass, StoreError};
use kvstore_types::{
    DecodeError, Outcome, RestoreBatch, RestoreOutcome, WriteBatch, encoding::Reader as _,
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    member::LocalMember,
    raft::{
        codec::encoded,
        leader::KnownLeader,
        receipts::{LoggedOutcome, PendingReceipt},
        timing::RETRY_PAUSE,
    },
    transport::{
        batch_codec::{WireOutcome, WriteReply, decode_write_reply, encode_batch, encode_restore},
        messages::{
            RECEIPTS_VERSION, RESTORE, REVOKE, TRACKED, WRITE, encode_tracked, put_forward_id,
        },
        peer_connection::{CallError, PeerConnection},
        peers::ConnectionPurpose,
        value_codec::BodyReader,
    },
};

/// How long this node waits to apply a forwarded write locally before it responds anyway.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
/// A request of this size uses a separate connection, so that smaller ones do not wait behind it.
const BULK_REQUEST_BYTES_MIN: usize = 64 << 10;

/// A request for the leader.
pub(super) struct Submission<'a> {
    pub(super) kind: u8,
    pub(super) bytes: usize,
    pub(super) encode: &'a (dyn Fn() -> Bytes + Sync),
    /// Whether the request is applied at most once, no matter how often it is sent.
    pub(super) is_idempotent: bool,
    /// Returns whether the caller has stopped waiting, which ends the retries.
    pub(super) is_abandoned: &'a (dyn Fn() -> bool + Sync),
}

impl Submission<'_> {
    /// Returns the kind of connection for the request. The leader reads nothing more from a
    /// connection while a request waits for memory.
    const fn purpose(&self) -> ConnectionPurpose {
        if self.bytes < BULK_REQUEST_BYTES_MIN {
            ConnectionPurpose::Writes
        } else {
            ConnectionPurpose::Bulk
        }
    }

    /// Returns whether the request may be sent again although the attempt that failed with `error`
    /// may have been applied.
    const fn may_repeat_after(&self, error: &StoreError) -> bool {
        self.is_idempotent && matches!(error, StoreError::Unknown(_))
    }

    /// Returns whether `leader` can log a receipt for the request.
    fn supports_receipt(&self, leader: &PeerConnection) -> bool {
        self.kind != RESTORE
            && leader.peer.version >= RECEIPTS_VERSION
            && !mutant::is_enabled("retries-blindly")
    }
}

/// The result of a submission.
pub(super) trait SubmissionResult: Sized {
    /// Decodes the leader's reply, and the number of entries that the leader had applied.
    fn from_reply(reply: &Bytes) -> Result<(WriteReply<Self>, u64), DecodeError>;
    fn from_receipt(response: Bytes) -> Result<Self, DecodeError>;
}

impl<T: WireOutcome> SubmissionResult for T {
    fn from_reply(reply: &Bytes) -> Result<(WriteReply<Self>, u64), DecodeError> {
        decode_write_reply(reply)
    }

    fn from_receipt(response: Bytes) -> Result<Self, DecodeError> {
        Self::decode(&mut BodyReader::new(&response))
    }
}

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

/// Another node that is the leader of `term`.
#[derive(Clone, Copy)]
struct RemoteLeader<'a> {
    id: u64,
    url: &'a str,
    term: u64,
}

impl<E: Replica> LocalMember<E> {
    /// Submits a batch to the leader, which may be this node or another one.
    pub(crate) async fn write(
        &self,
        batch: Arc<WriteBatch>,
        class: SpaceClass,
    ) -> Result<Outcome, StoreError> {
        if !batch.receipts().is_empty() {
            // A batch with receipts holds transactions that other nodes have forwarded to this
            // node. Only those nodes may repeat them, so the batch gets one local attempt.
            return match self.write_locally(batch, class).await {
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
        self.submit(request, || self.write_locally(Arc::clone(&batch), class)).await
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
        self.submit(request, || self.restore_locally(Arc::clone(&batch))).await
    }

    /// See [`kvstore_storage::Store::reject_waiting_writes`].
    pub(crate) async fn reject_waiting_writes(&self) {
        self.rejects_writes.store(true, Ordering::Relaxed);
        if let Some(writer) = self.local_writer() {
            writer.committer.reject_waiting();
        }

        let leader = self.leader.borrow().clone();
        if let KnownLeader::Remote { id, url, term } = leader {
            let leader = RemoteLeader { id, url: &url, term };
            let _ = timeout(self.timing.request(), self.revoke_requests(leader)).await;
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

            let leader = self.leader.borrow().clone();
            let reply = match leader {
                KnownLeader::Remote { id, url, term } => {
                    self.forward(RemoteLeader { id, url: &url, term }, &request).await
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
            if self.is_overdue(waiting_since) || (request.is_abandoned)() {
                return Err(attempts.final_error(|| self.leader_timeout_error()));
            }
        }
    }

    /// Returns the reason why this node must not send or repeat a write, if there is one.
    fn write_rejection_reason(&self) -> Option<RejectionReason> {
        if let Some(reason) = self.unavailable_reason() {
            return Some(reason);
        }
        self.rejects_writes.load(Ordering::Relaxed).then_some(RejectionReason::ShuttingDown)
    }

    /// Makes one attempt, and waits until the leader or the log reveals its outcome.
    async fn forward<T: SubmissionResult>(
        &self,
        leader: RemoteLeader<'_>,
        request: &Submission<'_>,
    ) -> WriteReply<T> {
        // Reserve memory for the encoded copy. The amount is capped, because the largest writes
        // already hold most of the budget, including memory for a second copy.
        let bytes = (request.bytes as u64).min(self.budget.limit() / 8);
        let Some(_reservation) = self.budget.reserve(bytes) else {
            return WriteReply::Done(Err(RejectionReason::MemoryFull.into()));
        };

        let Ok(connection) = self.peers.route(leader.id, leader.url, request.purpose()).await
        else {
            return WriteReply::NotLeader;
        };

        let body = (request.encode)();
        if !request.supports_receipt(&connection) {
            return self.call(&connection, leader.url, request.kind, body).await;
        }

        let Some(mut receipt) = self.state.receipts().register(leader.term) else {
            return WriteReply::NotLeader;
        };

        let body = encode_tracked(request.kind, body, receipt.id);
        let reply = pin!(self.call(&connection, leader.url, TRACKED, body));
        self.wait_for_outcome(leader, &mut receipt, reply).await
    }

    /// Waits for the log and for the leader's reply, and returns the first outcome that is known.
    ///
    /// - If the log answers first but cannot tell the outcome, for example because this node has
    ///   installed a snapshot, the reply decides.
    /// - If the reply comes first but has no outcome, this node keeps waiting for the log. It also
    ///   asks the leader to revoke the request, which forces an answer from the log. If the wait
    ///   becomes overdue first, the outcome stays unknown.
    async fn wait_for_outcome<T: SubmissionResult>(
        &self,
        leader: RemoteLeader<'_>,
        receipt: &mut PendingReceipt<'_>,
        mut reply: Pin<&mut impl Future<Output = WriteReply<T>>>,
    ) -> WriteReply<T> {
        tokio::select! {
            biased;
            logged = receipt.outcome() => {
                if matches!(logged, LoggedOutcome::Unknown(_)) {
                    let reply = reply.await;
                    if !reply.is_outcome_unknown() {
                        return reply;
                    }
                }
                reply_from_log(logged)
            }
            reply = &mut reply => {
                if !reply.is_outcome_unknown() {
                    return reply;
                }
                tokio::select! {
                    biased;
                    logged = receipt.outcome() => reply_from_log(logged),
                    () = Box::pin(self.keep_revoking(leader)) => reply,
                }
            }
        }
    }

    /// Sends a request to the leader once, and converts every failure into a reply.
    async fn call<T: SubmissionResult>(
        &self,
        leader: &PeerConnection,
        url: &str,
        kind: u8,
        body: Bytes,
    ) -> WriteReply<T> {
        let encoded_reply = match leader.call(kind, body).await {
            Ok(encoded_reply) => encoded_reply,
            Err(error) => return reply_from_call_error(error),
        };
        let decoded = T::from_reply(&encoded_reply);
        drop(encoded_reply);

        match decoded {
            Ok((WriteReply::Done(Err(error)), _)) => WriteReply::Done(Err(error.at_node(url))),
            Ok((reply, applied)) => {
                // This lets a client see its own write even in stale reads on this node.
                let _ = timeout(CATCH_UP_MAX, self.wait_until_applied(applied)).await;
                reply
            }
            Err(error) => WriteReply::Done(Err(unknown(format!("invalid reply: {error}")))),
        }
    }

    /// Asks the leader to revoke this node's requests, which is a promise never to commit them,
    /// until the wait is overdue. This is needed if only the connection has failed, because no
    /// later term will then prove that the requests were not applied.
    async fn keep_revoking(&self, leader: RemoteLeader<'_>) {
        let revoke = async {
            // One revocation covers all requests that are waiting.
            let _turn = self.revoking.lock().await;
            loop {
                self.revoke_requests(leader).await;
                sleep(RETRY_PAUSE).await;
            }
        };

        tokio::select! {
            () = revoke => {}
            () = self.overdue() => {}
        }
    }

    /// Asks the leader once. If it agrees, each request that was sent so far has a known outcome.
    async fn revoke_requests(&self, RemoteLeader { id, url, term }: RemoteLeader<'_>) {
        let last = self.state.receipts().last_id(term);
        let body = encoded(|out| put_forward_id(out, last));
        let reply = self.peers.call(id, url, ConnectionPurpose::Control, REVOKE, body).await;

        // A leader that agrees replies with a number of log entries. Once this node has applied
        // that many, it has seen every receipt, so the requests up to `last` without one were not
        // applied. A failed call is treated like the empty reply of a leader whose term has ended.
        let reply = reply.unwrap_or_default();
        if let Ok(count) = (&mut &reply[..]).take_varint() {
            self.wait_until_applied(count).await;
            self.state.receipts().revoked(last);
        }
    }

    async fn wait_until_applied(&self, count: u64) {
        // This cannot fail, because the state machine owns the sender.
        let _ = self.state.applied().wait_for(|applied| *applied >= count).await;
    }
}

/// Returns the error for a request that may or may not have been applied.
pub(super) fn unknown(cause: impl ToString) -> StoreError {
    RejectionReason::LeaderUnreachable.outcome_unknown(cause)
}

fn reply_from_call_error<T>(error: CallError) -> WriteReply<T> {
    match error {
        // The leader could not decode the request and did nothing, because it runs an older
        // version that does not support this kind of request.
        CallError::Rejected(reason) => {
            WriteReply::Done(Err(RejectionReason::LeaderOutdated.caused_by(reason)))
        }
        CallError::NotSent(_) => WriteReply::NotLeader,
        CallError::Lost if mutant::is_enabled("retries-blindly") => WriteReply::NotLeader,
        CallError::Lost => WriteReply::Done(Err(unknown(error))),
    }
}

fn reply_from_log<T: SubmissionResult>(logged: LoggedOutcome) -> WriteReply<T> {
    match logged {
        LoggedOutcome::Applied(response) => {
            WriteReply::Done(T::from_receipt(response).map_err(unknown))
        }
        LoggedOutcome::Discarded => WriteReply::NotLeader,
        LoggedOutcome::Unknown(cause) => WriteReply::Done(Err(unknown(cause))),
    }
}
