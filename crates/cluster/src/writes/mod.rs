//! The path of a write or a transaction from any node to the leader's log.
//!
//! A write through a follower takes these steps:
//!
//! 1. The follower's [`Submitter`] looks up the leader, and repeats the following steps until the
//!    write has an outcome, is overdue, or cannot safely be repeated.
//! 2. The [`Forwarder`] makes one attempt. It gives the request an ID and sends it to the leader.
//! 3. The leader's request handler passes the batch to [`LeaderWrites`], which hands it to the
//!    writer that [`WriterTask`] runs for the current term.
//! 4. The writer evaluates the batch in a commit group, as on a single node. It commits the result
//!    through the [`QuorumLog`](crate::raft::quorum_log::QuorumLog), together with the request's
//!    [receipt](crate::raft::receipts).
//! 5. Every node's [state machine](crate::raft::state_machine) applies the entry. The `Forwarder`
//!    learns the outcome from the receipt or from the leader's reply, whichever arrives first.
//!
//! On the leader, the `Submitter` calls `LeaderWrites` directly. A transaction takes the same first
//! two steps, but then runs in the leader's service tier ([`service_requests`]).
//!
//! If a reply is lost, the follower asks the leader to *revoke* its requests, which is a promise
//! never to commit them from then on. Each of them has then either been committed with a receipt,
//! which the follower finds in its own log, or can safely be repeated.

mod forward;
mod leader;
mod service_requests;
mod submit;
pub(crate) mod writer_task;

use std::sync::Arc;

use kvstore_embedded::replication::{EngineReader, Replica};

use self::{
    forward::Forwarder,
    leader::LeaderWrites,
    service_requests::{ServiceSender, recipient::ServiceRecipient},
    submit::Submitter,
    writer_task::WriterTask,
};
use crate::{
    health::HealthComponents,
    resources::Resources,
    role::{leadership::Leadership, lifecycle::Lifecycle},
};

/// The components through which a write passes.
pub(crate) struct WriteComponents<E: Replica> {
    pub(crate) leader_writes: Arc<LeaderWrites<E>>,
    pub(crate) submitter: Arc<Submitter<E>>,
    pub(crate) writer_task: WriterTask<E>,
    pub(crate) service_sender: ServiceSender<E>,
    pub(crate) service_recipient: ServiceRecipient<E>,
}

impl<E: Replica> WriteComponents<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        reads: &Arc<EngineReader<E>>,
        lifecycle: &Arc<Lifecycle>,
        leadership: &Arc<Leadership<E>>,
        health: &HealthComponents<E>,
    ) -> Self {
        let leader_writes = Arc::new(LeaderWrites::new(
            resources,
            reads,
            leadership,
            &health.availability,
            &health.quorum_space,
        ));
        let forwarder = Arc::new(Forwarder::new(resources, &health.availability));
        let submitter = Arc::new(Submitter::new(
            resources,
            lifecycle,
            leadership,
            &health.availability,
            &leader_writes,
            &forwarder,
        ));

        Self {
            writer_task: WriterTask::new(resources, lifecycle, leadership, &health.poller),
            service_sender: ServiceSender::new(resources, leadership, &submitter),
            service_recipient: ServiceRecipient::new(resources, leadership),
            leader_writes,
            submitter,
        }
    }
}
