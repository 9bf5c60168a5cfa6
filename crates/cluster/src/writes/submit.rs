//! The retry rules for writes and transactions. A request goes to the current leader, and is
//! repeated whenever it is known not to have been applied. If the leader's reply is lost, the log
//! provides the outcome (`receipts.rs`).

use std::{
    pin::pin,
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
    raft::{codec::encoded, leader::KnownLeader, receipts::LoggedOutcome, timing::RETRY_PAUSE},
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
            let _ = timeout(self.timing.request(), self.revoke_requests((id, &url, term))).await;
        }
    }

    /// Repeats a request until it has an outcome. `local` handles it unless another node is the
    /// leader.
    pub(super) async fn submit<T: SubmissionResult, F: Future<Output = WriteReply<T>>>(
        &self,
        request: Submission<'_>,
        local: impl Fn() -> F,
    ) -> Result<T, StoreError> {
        let (started, mut first_failure, mut uncertain) = (Instant::now(), None, None);
        loop {
            if let Some(reason) = self.unavailable_reason() {
                return Err(uncertain.unwrap_or_else(|| reason.into()));
            }
            if self.rejects_writes.load(Ordering::Relaxed) {
                return Err(uncertain.unwrap_or_else(|| RejectionReason::ShuttingDown.into()));
            }

            let leader = self.leader.borrow().clone();
            let reply = match leader {
                KnownLeader::Remote { id, url, term } => {
                    self.forward((id, &url, term), &request).await
                }
                _ => local().await,
            };

            match reply {
                WriteReply::Done(Err(error @ StoreError::Unknown(_))) if request.is_idempotent => {
                    // The attempt has already waited for its outcome.
                    (uncertain, first_failure) = (Some(error), Some(started));
                }
                // Even if the retry was not applied, the first attempt may have been.
                WriteReply::Done(Err(error)) => return Err(uncertain.unwrap_or(error)),
                WriteReply::Done(result) => return result,
                WriteReply::NotLeader => {}
            }

            sleep(RETRY_PAUSE).await;
            if self.is_overdue(*first_failure.get_or_insert_with(Instant::now))
                || (request.is_abandoned)()
            {
                return Err(uncertain.unwrap_or_else(|| self.leader_timeout_error()));
            }
        }
    }

    /// Makes one attempt, and waits until the leader or the log reveals its outcome.
    async fn forward<T: SubmissionResult>(
        &self,
        leader @ (id, url, term): (u64, &str, u64),
        request: &Submission<'_>,
    ) -> WriteReply<T> {
        // The largest writes already hold most of the budget, including memory for a second copy.
        let bytes = (request.bytes as u64).min(self.budget.limit() / 8);
        let Some(_reservation) = self.budget.reserve(bytes) else {
            return WriteReply::Done(Err(RejectionReason::MemoryFull.into()));
        };
        // The leader reads nothing more from a connection while a request waits for memory.
        let purpose = if request.bytes < BULK_REQUEST_BYTES_MIN {
            ConnectionPurpose::Writes
        } else {
            ConnectionPurpose::Bulk
        };
        let Ok(connection) = self.peers.route(id, url, purpose).await else {
            return WriteReply::NotLeader;
        };
        let (kind, body) = (request.kind, (request.encode)());
        if kind == RESTORE
            || connection.peer.version < RECEIPTS_VERSION
            || mutant::is_enabled("retries-blindly")
        {
            return self.call(&connection, url, kind, body).await;
        }
        let Some(mut receipt) = self.state.receipts().register(term) else {
            return WriteReply::NotLeader;
        };
        let body = encode_tracked(kind, body, receipt.id);
        let mut reply = pin!(self.call(&connection, url, TRACKED, body));
        let logged = tokio::select! {
            biased;
            logged = receipt.outcome() => match logged {
                LoggedOutcome::Unknown(_) => match reply.await {
                    WriteReply::Done(Err(StoreError::Unknown(_))) => logged,
                    reply => return reply,
                },
                _ => logged,
            },
            reply = &mut reply => match reply {
                WriteReply::Done(Err(StoreError::Unknown(_))) => tokio::select! {
                    biased;
                    logged = receipt.outcome() => logged,
                    () = Box::pin(self.keep_revoking(leader)) => return reply,
                },
                reply => return reply,
            },
        };
        match logged {
            LoggedOutcome::Applied(response) => {
                WriteReply::Done(T::from_receipt(response).map_err(unknown))
            }
            LoggedOutcome::Discarded => WriteReply::NotLeader,
            LoggedOutcome::Unknown(cause) => WriteReply::Done(Err(unknown(cause))),
        }
    }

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
    async fn keep_revoking(&self, leader: (u64, &str, u64)) {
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
    async fn revoke_requests(&self, (id, url, term): (u64, &str, u64)) {
        let last = self.state.receipts().last_id(term);
        let body = encoded(|out| put_forward_id(out, last));
        let reply = self.peers.call(id, url, ConnectionPurpose::Control, REVOKE, body).await;

        if let Ok(count) = (&mut &reply.unwrap_or_default()[..]).take_varint() {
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
