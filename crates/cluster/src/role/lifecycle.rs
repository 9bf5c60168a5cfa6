//! Tracks whether this node may still serve, regardless of which node is the leader. It stops
//! serving when it shuts down, or when it is [excluded](super::exclusion) from its cluster.

use std::sync::atomic::{AtomicBool, Ordering};

use kvstore_embedded::replication::Replica;
use kvstore_storage::RejectionReason;
use tokio_util::sync::CancellationToken;

use super::exclusion::ExclusionState;
use crate::{raft::state_machine::StateMachine, resources::Resources};

/// Records whether this node is excluded, has resigned or is shutting down.
pub(crate) struct Lifecycle {
    exclusion: ExclusionState,
    has_resigned: AtomicBool,
    stopping: CancellationToken,

    state: StateMachine,
}

impl Lifecycle {
    pub(crate) fn new<E: Replica>(resources: &Resources<E>, exclusion: ExclusionState) -> Self {
        Self {
            exclusion,
            has_resigned: AtomicBool::new(false),
            stopping: CancellationToken::new(),
            state: resources.state.clone(),
        }
    }

    /// Returns the reason why this node cannot serve clients, regardless of which node is the
    /// leader.
    pub(crate) fn unavailable_reason(&self) -> Option<RejectionReason> {
        if self.stopping.is_cancelled() {
            return Some(RejectionReason::ShuttingDown);
        }
        self.exclusion
            .rejection_reason()
            .or_else(|| self.state.diverged_at().map(|_| RejectionReason::NodeDiverged))
    }

    pub(crate) const fn exclusion(&self) -> &ExclusionState {
        &self.exclusion
    }

    /// Announces that this node is about to shut down, so that it is not chosen as the leader.
    pub(crate) fn resign(&self) {
        self.has_resigned.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_resigned(&self) -> bool {
        self.has_resigned.load(Ordering::Relaxed)
    }

    /// Starts the shutdown, which ends the background tasks.
    pub(crate) fn stop(&self) {
        self.stopping.cancel();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.is_cancelled()
    }

    /// Completes once the shutdown has started.
    pub(crate) async fn wait_for_stop(&self) {
        self.stopping.cancelled().await;
    }

    /// Runs a background task until the shutdown starts.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.stopping.clone().run_until_cancelled_owned(task));
    }
}
