//! Converts the ID that a log record has locally to its ID in an archive.
//!
//! An archive needs [incarnations](crate::log::wal) to be unique across all stores that it
//! contains. A standalone node's incarnations are random. A cluster's incarnations are Raft terms,
//! which other clusters use too, so they are combined with the number that identifies the cluster.

use kvstore_types::FeedCursor;

use crate::log::wal::RecordId;

#[derive(Clone, Copy)]
pub(super) enum ArchiveIds {
    Cluster {
        number: u32,
    },
    Standalone {
        /// The archive ID of the last record that a restore took from an archive, if any.
        last_restored: Option<RecordId>,
    },
}

impl ArchiveIds {
    /// Returns the archive ID of a record, which has the same number as its local ID.
    pub(crate) fn of(self, local: RecordId) -> RecordId {
        match self {
            Self::Cluster { number } => {
                let incarnation = (u64::from(number) << 32) ^ local.incarnation;
                RecordId { incarnation, ..local }
            }
            // The database may know the last restored record by the original store's local ID,
            // which differs from its ID in the archive if that store was a cluster.
            Self::Standalone { last_restored: Some(restored) }
                if restored.number == local.number =>
            {
                restored
            }
            Self::Standalone { .. } => local,
        }
    }

    /// Returns the archive ID of the last record before a cursor of the change feed.
    pub(super) fn before_cursor(self, cursor: FeedCursor) -> RecordId {
        self.of(RecordId { number: cursor.record, incarnation: cursor.run })
    }
}
