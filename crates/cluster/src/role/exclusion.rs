//! Tracks why a node is excluded from its cluster.
//!
//! | Cause | Serves clients | Cleared by |
//! |---|---|---|
//! | `AnotherCluster` | Yes | A round of polls that no longer finds the cause |
//! | `Removed` | No | A round of polls that no longer finds the cause |
//! | `Diverged` | No | An operator, who replaces or recovers the node |
//!
//! A divergence alarm is persisted in the file `EXCLUDED`, which contains the node ID followed by
//! the reason. The alarm must survive a restart because only an operator may clear it, and the
//! nodes that have the evidence may be down by then.

use std::{
    fs,
    path::{Path, PathBuf},
};

use kvstore_embedded::replication::write_atomically;
use kvstore_storage::RejectionReason;
use tokio::sync::watch;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ExclusionCause {
    #[error(
        "this node was removed from its cluster; to rejoin, start it with an empty data directory \
         and run `kvstore cluster add` against another node"
    )]
    Removed,
    #[error(
        "the node at {0} belongs to a different cluster, created by `kvstore cluster init` or \
         `recover`; stop the nodes of the cluster that you do not want to keep"
    )]
    AnotherCluster(String),
    #[error("{0}")]
    Diverged(String),
}

pub(crate) struct ExclusionState {
    cause: watch::Sender<Option<ExclusionCause>>,
    file: PathBuf,
    id: u64,
}

impl ExclusionState {
    /// Loads the stored alarm if it belongs to the node with this ID. `cluster recover` clears the
    /// alarm by changing the ID.
    pub(crate) fn open(root: &Path, id: u64) -> Self {
        let exclusion = Self { cause: watch::Sender::default(), file: root.join("EXCLUDED"), id };

        // The file exists only after an alarm.
        let text = fs::read_to_string(&exclusion.file).unwrap_or_default();
        if let Some(reason) = text.strip_prefix(&format!("{id:016x}\n")) {
            exclusion.set(Some(ExclusionCause::Diverged(reason.trim_end().to_owned())));
        }
        exclusion
    }

    pub(crate) fn reason(&self) -> Option<String> {
        self.cause.borrow().as_ref().map(ExclusionCause::to_string)
    }

    /// Returns the reason for rejecting client requests, if the node must not serve them.
    pub(crate) fn rejection_reason(&self) -> Option<RejectionReason> {
        match *self.cause.borrow() {
            Some(ExclusionCause::Removed) => Some(RejectionReason::NodeRemoved),
            Some(ExclusionCause::Diverged(_)) => Some(RejectionReason::NodeDiverged),
            Some(ExclusionCause::AnotherCluster(_)) | None => None,
        }
    }

    /// Waits until the node must stop serving, and returns the reason.
    pub(crate) async fn wait_for_rejection(&self) -> RejectionReason {
        let mut cause = self.cause.subscribe();
        loop {
            if let Some(reason) = self.rejection_reason() {
                return reason;
            }
            // The sender is a field of `self`, so the channel stays open.
            let _ = cause.changed().await;
        }
    }

    /// Returns whether the node has diverged, in which case it must neither vote nor acknowledge
    /// entries.
    pub(crate) fn has_diverged(&self) -> bool {
        self.rejection_reason() == Some(RejectionReason::NodeDiverged)
    }

    /// Raises the divergence alarm, and returns its text.
    pub(crate) fn raise_alarm(&self, finding: &str) -> String {
        let id = self.id;
        let reason = format!(
            "this node has diverged from its cluster: {finding}. It keeps its data, but neither \
             serves nor votes. To continue with the data of the other nodes, start it with an \
             empty data directory and run `kvstore cluster replace {id:016x} URL`. To continue \
             with the data of a single node, run `kvstore cluster recover` there"
        );

        let is_new = self.set(Some(ExclusionCause::Diverged(reason.clone())));
        if is_new {
            self.store_alarm(&reason);
        }
        reason
    }

    /// Replaces the cause unless the node has diverged, and returns whether it changed.
    pub(crate) fn set(&self, cause: Option<ExclusionCause>) -> bool {
        self.cause.send_if_modified(|current| {
            let has_diverged = matches!(current, Some(ExclusionCause::Diverged(_)));
            if has_diverged || *current == cause {
                return false;
            }

            if let Some(reason) = &cause {
                tracing::error!(%reason, "this node is no longer in the same cluster as the other \
                    nodes");
            }
            *current = cause;
            true
        })
    }

    fn store_alarm(&self, reason: &str) {
        let text = format!("{:016x}\n{reason}\n", self.id);
        if let Err(error) = tokio::task::block_in_place(|| write_atomically(&self.file, &text)) {
            tracing::error!(%error, "the divergence alarm could not be stored, so a restart \
                clears it until the divergence is detected again");
        }
    }
}
