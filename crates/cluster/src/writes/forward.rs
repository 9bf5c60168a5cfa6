//! Sends a request to a remote leader once, and finds out what became of it. `submit.rs` decides
//! whether to try again.
//!
//! The outcome has two sources: the leader's reply, and the [receipt](crate::raft::receipts) in
//! this node's own log. If the reply is lost, this node asks the leader to [revoke](super) the
//! request. The log then either has the receipt or never will.
//!
//! `WriteReply::NotLeader` means that the request was certainly not applied, and is worth
//! repeating. That includes a failed connection.

use std::{
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use kvstore_embedded::replication::{Replica, deliberate_bug};
use kvstore_storage::{Budget, RejectionReason, StoreError};
use kvstore_types::{DecodeError, encoding::Reader as _};
use tokio::time::{sleep, timeout};

use crate::{
    health::availability::Availability,
    raft::{
        receipts::{LoggedOutcome, PendingReceipt},
        state_machine::StateMachine,
        timing::RETRY_PAUSE,
    },
    raft_types::codec::encoded,
    resources::Resources,
    transport::{
        batch_codec::{WireOutcome, WriteReply, decode_write_reply},
        messages::{RESTORE, REVOKE, TRACKED, encode_tracked, put_forward_id},
        peer_connection::{CallError, PeerConnection},
        peers::{ConnectionPurpose, Peers},
        value_codec::BodyReader,
    },
};

/// A request of this size uses a separate connection, so that smaller ones do not wait behind it.
const BULK_REQUEST_BYTES_MIN: usize = 64 << 10;

/// How long this node waits to apply a forwarded write locally before it responds anyway.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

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
    pub(super) const fn purpose(&self) -> ConnectionPurpose {
        if self.bytes < BULK_REQUEST_BYTES_MIN {
            ConnectionPurpose::Writes
        } else {
            ConnectionPurpose::Bulk
        }
    }

    /// Returns whether the request may be sent again although the attempt that failed with `error`
    /// may have been applied.
    pub(super) const fn may_repeat_after(&self, error: &StoreError) -> bool {
        self.is_idempotent && matches!(error, StoreError::Unknown(_))
    }

    /// Returns whether the leader can log a receipt for the request.
    pub(super) fn supports_receipt(&self) -> bool {
        self.kind != RESTORE && !deliberate_bug::is_enabled("retries-blindly")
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
pub(super) struct RemoteLeader<'a> {
    pub(super) id: u64,
    pub(super) url: &'a str,
    pub(super) term: u64,
}

/// The source that reported on a request first.
enum FirstReport<T> {
    Log(LoggedOutcome),
    Leader(WriteReply<T>),
}

/// The follower's side of one attempt to write.
pub(crate) struct Forwarder<E: Replica> {
    /// Held while this node asks the leader to revoke its requests.
    revoking: tokio::sync::Mutex<()>,

    state: StateMachine,
    peers: Arc<Peers>,
    budget: Budget,
    availability: Arc<Availability<E>>,
}

impl<E: Replica> Forwarder<E> {
    pub(crate) fn new(resources: &Resources<E>, availability: &Arc<Availability<E>>) -> Self {
        Self {
            revoking: tokio::sync::Mutex::default(),
            state: resources.state.clone(),
            peers: Arc::clone(&resources.peers),
            budget: resources.budget.clone(),
            availability: Arc::clone(availability),
        }
    }

    /// Makes one attempt, and waits until the leader or the log reveals its outcome.
    pub(super) async fn forward<T: SubmissionResult>(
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
        if !request.supports_receipt() {
            return self.call_leader(&connection, leader.url, request.kind, body).await;
        }

        let Some(mut receipt) = self.state.receipts().register(leader.term) else {
            return WriteReply::NotLeader;
        };

        // The request carries the ID under which the leader logs its receipt.
        let body = encode_tracked(request.kind, body, receipt.id);
        let reply = pin!(self.call_leader(&connection, leader.url, TRACKED, body));
        self.wait_for_outcome(leader, &mut receipt, reply).await
    }

    /// Waits for the log and for the leader's reply, and returns the first outcome that is known.
    async fn wait_for_outcome<T: SubmissionResult>(
        &self,
        leader: RemoteLeader<'_>,
        receipt: &mut PendingReceipt<'_>,
        mut reply: Pin<&mut impl Future<Output = WriteReply<T>>>,
    ) -> WriteReply<T> {
        let first = tokio::select! {
            biased;
            logged = receipt.outcome() => FirstReport::Log(logged),
            reply = &mut reply => FirstReport::Leader(reply),
        };

        match first {
            // The log cannot tell, for example after a snapshot was installed. The reply may.
            FirstReport::Log(logged @ LoggedOutcome::Unknown(_)) => {
                let reply = reply.await;
                if reply.is_outcome_unknown() { reply_from_log(logged) } else { reply }
            }
            FirstReport::Log(logged) => reply_from_log(logged),

            // The reply was lost. A revocation lets the log settle the outcome. If that takes too
            // long, `keep_revoking` returns, and the outcome stays unknown.
            FirstReport::Leader(reply) if reply.is_outcome_unknown() => tokio::select! {
                biased;
                logged = receipt.outcome() => reply_from_log(logged),
                () = Box::pin(self.keep_revoking(leader)) => reply,
            },
            FirstReport::Leader(reply) => reply,
        }
    }

    /// Sends a request to the leader once, and converts every failure into a reply.
    async fn call_leader<T: SubmissionResult>(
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
            Ok((reply, applied_on_leader)) => {
                // This lets a client see its own write even in stale reads on this node, unless
                // the node is too far behind.
                let _ = timeout(CATCH_UP_MAX, self.wait_until_applied(applied_on_leader)).await;
                reply
            }
            Err(error) => WriteReply::Done(Err(unknown(format!("invalid reply: {error}")))),
        }
    }

    /// Asks the leader to revoke this node's requests, and repeats that until the wait is overdue.
    /// This is needed if only the connection has failed, because no later term will then prove that
    /// the requests were not applied.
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
            () = self.availability.overdue() => {}
        }
    }

    /// Asks the leader once. If it agrees, each request that was sent so far has a known outcome.
    pub(super) async fn revoke_requests(&self, RemoteLeader { id, url, term }: RemoteLeader<'_>) {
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
        CallError::Lost if deliberate_bug::is_enabled("retries-blindly") => WriteReply::NotLeader,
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
