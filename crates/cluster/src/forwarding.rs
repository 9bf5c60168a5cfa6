//! Carries opaque requests from a follower to the leader, and their responses back. The leader
//! passes them to its service tier (`kvstore-service`), the layer that runs on top of the store.
//!
//! A request's topic selects the part of the service tier that handles it, such as Redis commands.
//! The service tier produces the response, and the leader wraps that response in a reply:
//!
//! ```text
//! request   the body; the message kind is `FORWARD` plus the topic
//! reply     `DECLINED`, `UNANSWERED` or `HANDLED`
//!           after `HANDLED`: the number of entries that the leader has applied (8 bytes), response
//! ```

use std::time::Duration;

use bytes::Bytes;
use kvstore_embedded::replication::Replica;
use kvstore_storage::{
    ForwardTopic, ForwardedRequest, RejectionReason, StoreError,
    limits::{COMMIT_WAIT_MS_MAX, QUEUE_BATCHES_MAX, QUEUE_WAIT_MS_MAX},
};
use tokio::{sync::mpsc, time::timeout};

use crate::{
    member::LocalMember,
    raft::leader::KnownLeader,
    transport::{
        messages::{COLLECTIONS_VERSION, FORWARD},
        peer_connection::CallError,
        peers::ConnectionPurpose,
    },
};

/// The request was not executed, for example because the recipient is not the leader.
const DECLINED: u8 = 0;
const HANDLED: u8 = 1;
/// The service tier dropped the request or did not respond in time, so the outcome is unknown.
const UNANSWERED: u8 = 2;

/// How long the leader waits for its service tier to respond. A transaction may wait for 10 seconds
/// and run for 5 seconds before its commit starts.
const RESPONSE_WAIT_MAX: Duration =
    Duration::from_millis(20_000 + QUEUE_WAIT_MS_MAX + COMMIT_WAIT_MS_MAX);
/// How long a follower waits for the leader's reply, which includes the transfer of both messages.
const REPLY_WAIT_MAX: Duration = RESPONSE_WAIT_MAX.saturating_add(Duration::from_secs(30));

impl<E: Replica> LocalMember<E> {
    /// See [`kvstore_storage::Store::forward`].
    pub(crate) async fn forward_request(
        &self,
        topic: ForwardTopic,
        body: Bytes,
    ) -> Result<Option<Bytes>, StoreError> {
        let leader = self.leader.borrow().clone();
        let (KnownLeader::Remote { id, url, .. }, None) = (leader, self.unavailable_reason())
        else {
            return Ok(None);
        };
        let connection = self.peers.route(id, &url, ConnectionPurpose::Writes).await.ok();
        let connection = connection.filter(|leader| leader.peer.version >= COLLECTIONS_VERSION);
        let (Some(connection), Some(_reservation)) =
            (connection, self.budget.reserve(body.len() as u64))
        else {
            return Ok(None);
        };
        let unknown = |cause: &str| RejectionReason::LeaderUnreachable.outcome_unknown(cause);
        let reply = match timeout(REPLY_WAIT_MAX, connection.call(kind(topic), body)).await {
            Ok(Ok(reply)) => reply,
            // Nothing was applied, because a node can reject a message only before it passes the
            // request to its service tier.
            Ok(Err(CallError::NotSent(_) | CallError::Rejected(_))) => return Ok(None),
            Ok(Err(error @ CallError::Lost)) => return Err(unknown(&error.to_string())),
            Err(_) => return Err(unknown("the leader did not reply in time")),
        };
        let (applied, response) = match &reply[..] {
            [DECLINED, ..] => return Ok(None),
            [HANDLED, rest @ ..] => rest.split_first_chunk(),
            _ => None,
        }
        .ok_or_else(|| unknown("the leader did not report the result of the request"))?;
        let response = self.charge(reply.slice_ref(response));
        self.wait_until_applied(u64::from_le_bytes(*applied)).await;
        Ok(Some(response))
    }

    /// See [`kvstore_storage::Store::forwarded_requests`].
    pub(crate) fn open_forward_queue(
        &self,
        topic: ForwardTopic,
    ) -> mpsc::Receiver<ForwardedRequest> {
        let (sender, receiver) = mpsc::channel(QUEUE_BATCHES_MAX);
        self.forward_queues.lock().insert(kind(topic), sender);
        receiver
    }

    /// Passes a request to the service tier if this node is the leader, and returns the reply.
    pub(crate) async fn handle_forwarded_request(&self, kind: u8, body: Bytes) -> Bytes {
        let (request, response) = ForwardedRequest::new(body);
        let is_queued = self.local_writer().is_some()
            && (self.forward_queues.lock().get(&kind))
                .is_some_and(|queue| queue.try_send(request).is_ok());
        if !is_queued {
            return Bytes::from_static(&[DECLINED]);
        }
        match timeout(RESPONSE_WAIT_MAX, response).await {
            Ok(Ok(Some(response))) => {
                let applied = self.engine.applied().number.to_le_bytes();
                self.charge([&[HANDLED][..], &applied, &response].concat().into())
            }
            Ok(Ok(None)) => Bytes::from_static(&[DECLINED]),
            Ok(Err(_)) | Err(_) => Bytes::from_static(&[UNANSWERED]),
        }
    }

    /// Counts a response against the memory budget if there is room. The response is delivered in
    /// any case, because its request may have been applied.
    fn charge(&self, response: Bytes) -> Bytes {
        match self.budget.reserve(response.len() as u64) {
            Some(reservation) => reservation.attach(response),
            None => response,
        }
    }
}

const fn kind(topic: ForwardTopic) -> u8 {
    FORWARD + topic as u8
}
