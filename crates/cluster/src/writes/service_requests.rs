//! Carries opaque requests to another node, and their responses back. That node passes them to its
//! service tier (`kvstore-service`), the layer that runs on top of the store.
//!
//! A request's topic selects the part of the service tier that handles it, such as Redis commands.
//! The service tier produces the response, and the leader wraps that response in a reply:
//!
//! ```text
//! request   the body; the message kind is `FORWARD` plus the topic
//! reply     `DECLINED`, `UNANSWERED` or `HANDLED`
//!           after `DECLINED`: 1 if the recipient is not the leader
//!           after `HANDLED`: the number of entries that the leader has applied (8 bytes), response
//! ```
//!
//! On the sending node, the result is an `Option<Bytes>`. `Some` holds the response, and `None`
//! means that nothing was executed and that the sender must handle the request itself. A
//! *broadcast* uses the same messages, but goes to the other members regardless of who leads.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use kvstore_embedded::replication::Replica;
use kvstore_storage::{
    ForwardTopic, ForwardedRequest, RejectionReason, StoreError,
    limits::{COMMIT_WAIT_MS_MAX, QUEUE_BATCHES_MAX},
};
use kvstore_types::{DecodeError, ForwardId, encoding::Reader as _};
use tokio::{sync::mpsc, time::timeout};

use super::submit::{Submission, SubmissionResult, unknown};
use crate::{
    member::LocalMember,
    transport::{
        batch_codec::WriteReply,
        messages::{FORWARD, RECEIPTS_VERSION},
        peers::ConnectionPurpose,
    },
};

const BROADCAST: u8 = kind(ForwardTopic::RedisNode);

/// The request was not executed, for example because the recipient is not the leader.
const DECLINED: u8 = 0;
const HANDLED: u8 = 1;
/// The service tier dropped the request or did not respond in time, so the outcome is unknown.
const UNANSWERED: u8 = 2;
/// Follows `DECLINED` if the recipient is not the leader.
const NOT_LEADER: u8 = 1;
/// The number of entries to wait for after a reply that reports no writes.
const NOTHING_TO_APPLY: u64 = 0;

/// How long the leader waits for its service tier to respond. A transaction may wait for 10
/// seconds, run for 5 seconds, and then wait for 5 seconds in the committer's queue.
const RESPONSE_WAIT_MAX: Duration = Duration::from_millis(25_000 + COMMIT_WAIT_MS_MAX);

impl SubmissionResult for Option<Bytes> {
    fn from_reply(reply: &Bytes) -> Result<(WriteReply<Self>, u64), DecodeError> {
        let mut rest = &reply[..];
        Ok(match rest.take_u8()? {
            DECLINED if rest.starts_with(&[NOT_LEADER]) => {
                (WriteReply::NotLeader, NOTHING_TO_APPLY)
            }
            DECLINED => (WriteReply::Done(Ok(None)), NOTHING_TO_APPLY),
            HANDLED => {
                let applied = u64::from_le_bytes(rest.take_array()?);
                (WriteReply::Done(Ok(Some(reply.slice_ref(rest)))), applied)
            }
            _ => {
                let error = unknown("the leader did not report the result");
                (WriteReply::Done(Err(error)), NOTHING_TO_APPLY)
            }
        })
    }

    /// A receipt is the copy of a response that the leader logs when it commits the request. The
    /// sender finds the receipt in its own log if the reply has been lost.
    fn from_receipt(response: Bytes) -> Result<Self, DecodeError> {
        Ok(Some(response))
    }
}

impl<E: Replica> LocalMember<E> {
    /// See [`kvstore_storage::ClusterNode::forward`].
    pub(crate) async fn forward_request(
        &self,
        topic: ForwardTopic,
        body: Bytes,
        is_abandoned: &(dyn Fn() -> bool + Sync),
    ) -> Result<Option<Bytes>, StoreError> {
        use RejectionReason::{LeaderOutdated, MemoryFull};

        let request = Submission {
            kind: kind(topic),
            bytes: body.len(),
            encode: &|| body.clone(),
            is_idempotent: false,
            is_abandoned,
        };

        // `None` tells the caller that nothing was applied and that it must handle the request
        // itself. That is the case on the leader, where the closure runs instead of a remote call.
        // It is also the case if the leader is too old or there is no memory for forwarding.
        let result = self.submit(request, || async {
            if self.is_leader() { WriteReply::Done(Ok(None)) } else { WriteReply::NotLeader }
        });
        match result.await {
            Err(error) if matches!(error.rejection_reason(), Some(LeaderOutdated | MemoryFull)) => {
                Ok(None)
            }
            response => Ok(response?.map(|response| self.charge(response))),
        }
    }

    /// See [`kvstore_storage::ClusterNode::broadcast`].
    pub(crate) async fn broadcast(&self, body: Bytes) -> Vec<Bytes> {
        let members = self.membership();
        // `RECEIPTS_VERSION` is also the first message version with broadcasts. The version of a
        // node that is down is unknown, so that node is skipped and causes no delay.
        let recipients = members.nodes().filter(|(id, node)| {
            **id != self.id
                && self
                    .peers
                    .version(**id, &node.addr)
                    .is_some_and(|version| version >= RECEIPTS_VERSION)
        });

        let mut calls = Vec::new();
        for (id, node) in recipients {
            let call = self.peers.call(
                *id,
                &node.addr,
                ConnectionPurpose::Writes,
                BROADCAST,
                body.clone(),
            );
            calls.push(timeout(self.timing.connect(), call));
        }

        // Calls that timed out or failed are left out.
        let replies = join_all(calls).await.into_iter().flatten().flatten();
        replies
            .filter_map(|reply| match SubmissionResult::from_reply(&reply) {
                Ok((WriteReply::Done(Ok(Some(response))), _)) => Some(self.charge(response)),
                _ => None,
            })
            .collect()
    }

    /// See [`kvstore_storage::ClusterNode::forwarded_requests`].
    pub(crate) fn open_forward_queue(
        &self,
        topic: ForwardTopic,
    ) -> mpsc::Receiver<ForwardedRequest> {
        let (sender, receiver) = mpsc::channel(QUEUE_BATCHES_MAX);
        self.forward_queues.lock().insert(kind(topic), sender);
        receiver
    }

    /// Passes a request to the service tier, and returns the reply. Unless the request is a
    /// broadcast, this node must be the leader.
    pub(crate) async fn handle_forwarded_request(
        &self,
        kind: u8,
        body: Bytes,
        id: Option<ForwardId>,
    ) -> Bytes {
        let (request, response) = ForwardedRequest::new(body, id);
        if kind != BROADCAST && !self.is_leader_for(id) {
            return self.declined_reply(id);
        }

        let is_queued = match self.forward_queues.lock().get(&kind) {
            Some(queue) => queue.try_send(request).is_ok(),
            None => false,
        };
        if !is_queued {
            return self.declined_reply(id);
        }

        match timeout(RESPONSE_WAIT_MAX, response).await {
            Ok(Ok(Some(response))) => {
                let applied = self.engine.applied().number.to_le_bytes();
                self.charge([&[HANDLED][..], &applied, &response].concat().into())
            }
            Ok(Ok(None)) => self.declined_reply(id),
            Ok(Err(_)) | Err(_) => Bytes::from_static(&[UNANSWERED]),
        }
    }

    /// Returns whether this node serves as the leader. A request with an ID may only be committed
    /// in the Raft term that the ID names, so this node must then be the leader of that term.
    fn is_leader_for(&self, id: Option<ForwardId>) -> bool {
        self.local_writer().is_some() && id.is_none_or(|id| id.term == self.log.leader_term())
    }

    fn declined_reply(&self, id: Option<ForwardId>) -> Bytes {
        let is_not_leader = !self.is_leader_for(id);
        Bytes::from(vec![DECLINED, is_not_leader.into()])
    }

    /// Counts a response against the memory budget if it fits. The response is delivered in
    /// any case, because its request may have been applied.
    fn charge(&self, response: Bytes) -> Bytes {
        match self.budget.reserve(response.len() as u64) {
            Some(reservation) => reservation.attach(response),
            None => response,
        }
    }
}

/// Returns the message kind of the requests with this topic.
const fn kind(topic: ForwardTopic) -> u8 {
    FORWARD + topic as u8
}
