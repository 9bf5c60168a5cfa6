//! Decides how long a request waits for a leader, and when a node stops being ready.
//!
//! A node runs [read rounds](crate::raft::read_rounds) even if no client is reading, and each
//! successful one proves that the node can serve reads. One timeout, `RaftTiming::request`, then
//! defines these states:
//!
//! - A node is *ready* if its last successful round is within the timeout.
//! - A node is *out of service* if it is stopping or excluded, or has had no successful round for
//!   the whole timeout. A node that has just started is neither ready nor out of service.
//! - A request is *overdue* once it has waited for the timeout. On a node that has lost its
//!   readiness and sees no majority, it is overdue after only `WAIT_WITHOUT_QUORUM`.

use std::{sync::Arc, time::Duration};

use kvstore_embedded::replication::Replica;
use kvstore_storage::{RejectionReason, StoreError};
use tokio::time::{Instant, sleep, sleep_until};

use super::cluster_view::ClusterView;
use crate::{
    raft::{read_rounds::ReadRounds, state_machine::StateMachine, timing::RaftTiming},
    resources::Resources,
    role::{
        leadership::{KnownLeader, Leadership},
        lifecycle::Lifecycle,
    },
};

/// How long a request waits on a node that is known to have no quorum. It covers one poll of the
/// other members, which may have just returned. A full timeout for each request would add up for
/// commands that wait for each other.
const WAIT_WITHOUT_QUORUM: Duration = Duration::from_millis(600);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Judges from the read rounds whether waiting for the leader is still worthwhile.
pub(crate) struct Availability<E: Replica> {
    /// The time at which this node started.
    started: Instant,

    state: StateMachine,
    timing: RaftTiming,
    lifecycle: Arc<Lifecycle>,
    leadership: Arc<Leadership<E>>,
    read_rounds: Arc<ReadRounds>,
    view: Arc<ClusterView<E>>,
}

impl<E: Replica> Availability<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        lifecycle: &Arc<Lifecycle>,
        leadership: &Arc<Leadership<E>>,
        read_rounds: &Arc<ReadRounds>,
        view: &Arc<ClusterView<E>>,
    ) -> Self {
        Self {
            started: Instant::now(),
            state: resources.state.clone(),
            timing: resources.timing,
            lifecycle: Arc::clone(lifecycle),
            leadership: Arc::clone(leadership),
            read_rounds: Arc::clone(read_rounds),
            view: Arc::clone(view),
        }
    }

    /// Returns whether this node is ready. It stays ready until reads have failed for as long as a
    /// request waits, because a shorter election only delays requests.
    pub(crate) fn is_ready(&self) -> bool {
        self.read_rounds.last_success().is_some_and(|at| !self.has_timed_out(at))
    }

    /// See [`kvstore_storage::ClusterNode::is_out_of_service`].
    pub(crate) fn is_out_of_service(&self) -> bool {
        self.lifecycle.unavailable_reason().is_some()
            || self.has_timed_out(self.read_rounds.last_success().unwrap_or(self.started))
    }

    /// Returns whether a request that has been waiting for a leader since `start` must fail.
    pub(crate) fn is_overdue(&self, start: Instant) -> bool {
        if self.has_timed_out(start) {
            return true;
        }

        // A node that has stopped being ready and sees no majority fails its requests early.
        start.elapsed() >= WAIT_WITHOUT_QUORUM
            && self.has_lost_readiness()
            && !self.view.sees_majority()
    }

    /// Returns whether this node was ready once, but no longer is.
    fn has_lost_readiness(&self) -> bool {
        self.read_rounds.last_success().is_some_and(|at| self.has_timed_out(at))
    }

    /// Completes when a request that starts waiting for a leader now must fail.
    pub(crate) async fn overdue(&self) {
        let start = Instant::now();
        sleep_until(start + WAIT_WITHOUT_QUORUM).await;
        while !self.is_overdue(start) {
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Completes once this node is neither ready nor a leader to which a quorum replies. openraft
    /// never ends the term of an isolated leader, so its proposals would wait indefinitely.
    pub(crate) async fn quorum_lost(&self) {
        while self.is_ready() || self.leadership.has_quorum_replied() {
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns whether the request timeout has passed since `start`. A new term extends the timeout
    /// up to twice its length, so that a split vote fails no request. Because of the pre-vote, a
    /// term starts only if a majority is reachable.
    fn has_timed_out(&self, start: Instant) -> bool {
        let elapsed = start.elapsed();
        let timeout = self.timing.request();
        if elapsed <= timeout {
            return false;
        }
        if elapsed > timeout * 2 {
            return true;
        }

        let is_term_new = self.leadership.term_age() <= timeout;
        !is_term_new
    }

    /// Returns the error for a request that timed out waiting for the leader.
    pub(crate) fn leader_timeout_error(&self) -> StoreError {
        let leader = self.leadership.leader();
        match leader {
            KnownLeader::None => RejectionReason::NoLeader.into(),
            KnownLeader::Remote { url, .. } if self.view.sees_majority() => {
                StoreError::from(RejectionReason::LeaderUnreachable).at_node(&url)
            }
            KnownLeader::Remote { .. } | KnownLeader::Local(_) => {
                RejectionReason::NoMajority.into()
            }
        }
    }

    /// Returns the error for a read that timed out at the barrier.
    pub(crate) fn read_error(&self) -> StoreError {
        let is_behind = *self.state.applied().borrow() < self.read_rounds.read_index();
        if is_behind { RejectionReason::NodeBehind.into() } else { self.leader_timeout_error() }
    }
}
