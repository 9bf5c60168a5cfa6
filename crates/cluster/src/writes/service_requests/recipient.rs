//! Passes the requests that other nodes have forwarded to this node's service tier
//! (`kvstore-service`), and turns its responses into replies.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use kvstore_embedded::replication::Replica;
use kvstore_storage::{
    Budget, ForwardTopic, ForwardedRequest,
    limits::{COMMIT_WAIT_MS_MAX, QUEUE_BATCHES_MAX},
};
use kvstore_types::ForwardId;
use parking_lot::Mutex;
use tokio::{sync::mpsc, time::timeout};

use super::{
    charge,
    wire::{BROADCAST, ServiceReply, kind},
};
use crate::{raft::quorum_log::QuorumLog, resources::Resources, role::leadership::Leadership};

/// How long the leader waits for its service tier to respond. A transaction may wait for 10
/// seconds, run for 5 seconds, and then wait for 5 seconds in the committer's queue. The limit
/// exceeds that sum by 5 seconds, and adds the time that the commit itself may take.
const RESPONSE_WAIT_MAX: Duration = Duration::from_millis(25_000 + COMMIT_WAIT_MS_MAX);

/// Queues the requests of other nodes for this node's service tier.
pub(crate) struct ServiceRecipient<E: Replica> {
    /// The queue of forwarded requests for each message kind.
    forward_queues: Mutex<HashMap<u8, mpsc::Sender<ForwardedRequest>>>,

    engine: Arc<E>,
    log: Arc<QuorumLog>,
    budget: Budget,
    leadership: Arc<Leadership<E>>,
}

impl<E: Replica> ServiceRecipient<E> {
    pub(crate) fn new(resources: &Resources<E>, leadership: &Arc<Leadership<E>>) -> Self {
        Self {
            forward_queues: Mutex::default(),
            engine: Arc::clone(&resources.engine),
            log: Arc::clone(&resources.log),
            budget: resources.budget.clone(),
            leadership: Arc::clone(leadership),
        }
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
        // The request contains the sending end of the channel `response`.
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

        // The service tier declines a request by responding with `None`.
        match timeout(RESPONSE_WAIT_MAX, response).await {
            Ok(Ok(Some(response))) => {
                let applied = self.engine.applied().number;
                charge(&self.budget, ServiceReply::Handled { applied, response }.encode())
            }
            Ok(Ok(None)) => self.declined_reply(id),
            Ok(Err(_)) | Err(_) => ServiceReply::Unanswered.encode(),
        }
    }

    /// Returns whether this node serves as the leader. A request with an ID may only be committed
    /// in the Raft term that the ID names, so this node must then be the leader of that term.
    fn is_leader_for(&self, id: Option<ForwardId>) -> bool {
        self.leadership.serving_writer().is_some()
            && id.is_none_or(|id| id.term == self.log.leader_term())
    }

    fn declined_reply(&self, id: Option<ForwardId>) -> Bytes {
        let reply =
            if self.is_leader_for(id) { ServiceReply::Declined } else { ServiceReply::NotLeader };
        reply.encode()
    }
}
