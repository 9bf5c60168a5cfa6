//! Implements openraft's state machine and snapshot traits for [`StateMachine`].

use std::io;

use futures_util::{Stream, StreamExt as _};
use openraft::{
    OptionalSend, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
};

use super::StateMachine;
use crate::{
    raft::snapshot::{RaftSnapshot, SnapshotData},
    raft_types::{LogId, SnapshotMeta, StoredMembership, Types},
};

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let SnapshotMeta { last_log_id, last_membership } = self.meta();
        Ok((last_log_id, last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;

            // Applying an entry may block on the disk.
            if let Err(error) = tokio::task::block_in_place(|| self.0.apply(&entry)) {
                self.fail(error.to_string());
                return Err(io::Error::other(error));
            }

            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        let applier = &self.0;
        tokio::task::block_in_place(|| match snapshot {
            SnapshotData::Received(received) => {
                applier.replica.install(&received.path).map_err(io::Error::other)
            }
            // A live snapshot refers to this node's data, and has no files until a checkpoint.
            SnapshotData::Live(node) => {
                applier.replica.install(&node.checkpoint()?.path).map_err(io::Error::other)
            }
        })?;

        // The snapshot may cover entries that requests are waiting for, and hides their outcomes.
        applier.proposals.abandon();
        applier.receipts.abandon("this node installed a Raft snapshot while it was waiting");

        applier.feed.restart(applier.replica.applied());
        applier.load().map_err(io::Error::other)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let meta = self.meta();
        if meta.last_log_id.is_none() {
            return Ok(None);
        }
        Ok(Some(RaftSnapshot { meta, snapshot: SnapshotData::Live(self.0.snapshots.clone()) }))
    }
}

/// Building a snapshot only captures metadata. The files are created when another node needs them.
impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        Ok(RaftSnapshot {
            meta: self.meta(),
            snapshot: SnapshotData::Live(self.0.snapshots.clone()),
        })
    }
}
