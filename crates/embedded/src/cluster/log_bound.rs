//! How much of the cluster's log a node keeps: what a restart needs, and what is kept for listeners and for nodes that are behind.

use super::{member::Member, replica::Replica};

impl<E: Replica> Member<E> {
    /// Lets go of the oldest file of the log where it is not needed.
    pub(super) async fn bound_log(&self) {
        let persisted = match self.engine.persisted() {
            Ok(persisted) => persisted.number,
            Err(error) => return tracing::warn!(%error, "log files stay: it can't be read how much of them is in tables"),
        };
        let Some(upto) = self.log.needless(persisted) else { return };
        // Raft purges what a snapshot has; ours is the state itself, so it only has to be told.
        let triggers = self.raft.trigger();
        if triggers.snapshot().await.is_ok() {
            // A node that is down delays it; then it is asked for again.
            let _ = triggers.purge_log(upto).await;
        }
    }
}
