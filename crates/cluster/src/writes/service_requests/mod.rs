//! Sends opaque requests, such as Redis commands, to the service tier (`kvstore-service`) of
//! another node. A *forwarded* request goes to the leader, and a *broadcast* goes to all other
//! members.
//!
//! The result of a forwarded request is an `Option<Bytes>`. `Some` holds the response, and `None`
//! means that nothing was executed and that the sender must handle the request itself.

pub(super) mod recipient;
mod wire;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use kvstore_embedded::replication::Replica;
use kvstore_storage::{Budget, ForwardTopic, RejectionReason, StoreError};
use kvstore_types::DecodeError;
use tokio::time::timeout;

use self::wire::{BROADCAST, ServiceReply, kind};
use super::{
    forward::{Submission, SubmissionResult, unknown},
    submit::Submitter,
};
use crate::{
    raft::{members::Members, timing::RaftTiming},
    resources::Resources,
    role::leadership::Leadership,
    transport::{
        batch_codec::WriteReply,
        peers::{ConnectionPurpose, Peers},
    },
};

/// The number of entries to wait for after a reply that reports no writes.
const NOTHING_TO_APPLY: u64 = 0;

impl SubmissionResult for Option<Bytes> {
    fn from_reply(reply: &Bytes) -> Result<(WriteReply<Self>, u64), DecodeError> {
        Ok(match ServiceReply::decode(reply)? {
            ServiceReply::Handled { applied, response } => {
                (WriteReply::Done(Ok(Some(response))), applied)
            }
            ServiceReply::NotLeader => (WriteReply::NotLeader, NOTHING_TO_APPLY),
            ServiceReply::Declined => (WriteReply::Done(Ok(None)), NOTHING_TO_APPLY),
            ServiceReply::Unanswered => {
                let error = unknown("the leader did not report the result");
                (WriteReply::Done(Err(error)), NOTHING_TO_APPLY)
            }
        })
    }

    fn from_receipt(response: Bytes) -> Result<Self, DecodeError> {
        Ok(Some(response))
    }
}

/// Sends the requests of this node's service tier to other nodes.
pub(crate) struct ServiceSender<E: Replica> {
    id: u64,
    members: Members,
    peers: Arc<Peers>,
    timing: RaftTiming,
    budget: Budget,
    leadership: Arc<Leadership<E>>,
    submitter: Arc<Submitter<E>>,
}

impl<E: Replica> ServiceSender<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        leadership: &Arc<Leadership<E>>,
        submitter: &Arc<Submitter<E>>,
    ) -> Self {
        Self {
            id: resources.id,
            members: resources.members.clone(),
            peers: Arc::clone(&resources.peers),
            timing: resources.timing,
            budget: resources.budget.clone(),
            leadership: Arc::clone(leadership),
            submitter: Arc::clone(submitter),
        }
    }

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
        let result = self.submitter.submit(request, || async {
            if self.leadership.is_leader() {
                WriteReply::Done(Ok(None))
            } else {
                WriteReply::NotLeader
            }
        });
        match result.await {
            Err(error) if matches!(error.rejection_reason(), Some(LeaderOutdated | MemoryFull)) => {
                Ok(None)
            }
            response => Ok(response?.map(|response| charge(&self.budget, response))),
        }
    }

    /// See [`kvstore_storage::ClusterNode::broadcast`].
    pub(crate) async fn broadcast(&self, body: Bytes) -> Vec<Bytes> {
        let members = self.members.current();
        // A node that is down is skipped, so that it causes no delay.
        let recipients = members
            .nodes()
            .filter(|(id, node)| **id != self.id && self.peers.is_connected(**id, &node.addr));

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

        let mut responses = Vec::new();
        for result in join_all(calls).await {
            // Calls that timed out or failed are left out.
            if let Ok(Ok(reply)) = result
                && let Ok(ServiceReply::Handled { response, .. }) = ServiceReply::decode(&reply)
            {
                responses.push(charge(&self.budget, response));
            }
        }
        responses
    }
}

/// Counts a response against the memory budget if it fits. The response is delivered in
/// any case, because its request may have been applied.
fn charge(budget: &Budget, response: Bytes) -> Bytes {
    match budget.reserve(response.len() as u64) {
        Some(reservation) => reservation.attach(response),
        None => response,
    }
}
