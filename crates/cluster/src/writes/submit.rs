//! The retry rules for writes and transactions. A request goes to the current leader, and is
//! repeated whenever it is known not to have been applied. If the leader's reply is lost, the log
//! provides the outcome (`receipts.rs`).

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
            // Only the nodes that forwarded these transactions may repeat them.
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
        let started = Instant::now();
        let mut first_failure = None;
        // The error of the last attempt that may have been applied. It takes precedence over the
        // errors that follow, which would tell the client that the request was not applied.
        let mut uncertain = None;

        loop {
            if let Some(reason) = self.write_rejection_reason() {
                return Err(uncertain.unwrap_or_else(|| reason.into()));
            }

            let leader = self.leader.borrow().clone();
            let reply = match leader {
                KnownLeader::Remote { id, url, term } => {
                    self.forward(RemoteLeader { id, url: &url, term }, &request).await
                }
                _ => local().await,
            };

            match reply {
                WriteReply::Done(Err(error @ StoreError::Unknown(_))) if request.is_idempotent => {
                    uncertain = Some(error);
                    // The attempt has already waited for its outcome.
                    first_failure = Some(started);
                }
                // Even if the retry was not applied, the first attempt may have been.
                WriteReply::Done(Err(error)) => return Err(uncertain.unwrap_or(error)),
                WriteReply::Done(result) => return result,
                WriteReply::NotLeader => {}
            }

            sleep(RETRY_PAUSE).await;
            let waiting_since = *first_failure.get_or_insert_with(Instant::now);
            if self.is_overdue(waiting_since) || (request.is_abandoned)() {
                return Err(uncertain.unwrap_or_else(|| self.leader_timeout_error()));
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
        // The largest writes already hold most of the budget, including memory for a second copy.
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
    /// If one of the two does not know the outcome, this waits for the other.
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
        let error = match leader.call(kind, body).await.map(|reply| T::from_reply(&reply)) {
            Ok(Ok((WriteReply::Done(Err(error)), _))) => error.at_node(url),
            Ok(Ok((reply, count))) => {
                // This lets a client see its own write even in stale reads on this node.
                let _ = timeout(CATCH_UP_MAX, self.wait_until_applied(count)).await;
                return reply;
            }
            Ok(Err(error)) => unknown(format!("invalid reply: {error}")),
            // The leader could not decode the request and did nothing, because it runs an older
            // version that does not support this kind of request.
            Err(CallError::Rejected(reason)) => RejectionReason::LeaderOutdated.caused_by(reason),
            Err(CallError::NotSent(_)) => return WriteReply::NotLeader,
            Err(CallError::Lost) if mutant::is_enabled("retries-blindly") => {
                return WriteReply::NotLeader;
            }
            Err(error @ CallError::Lost) => unknown(error),
        };
        WriteReply::Done(Err(error))
    }

    /// Asks the leader to revoke this node's requests, until the wait is overdue. If only the
    /// connection has failed, no later term will prove that they were not applied.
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

        // A failed call is treated like the empty reply of a leader whose term has ended.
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

pub(super) fn unknown(cause: impl ToString) -> StoreError {
    RejectionReason::LeaderUnreachable.outcome_unknown(cause)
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
