//! The interface between the engine and `kvstore-cluster`. No other crate should use this module.
//!
//! A cluster node runs the same engine as a single node, but replaces the local commit log with a
//! replicated one:
//!
//! 1. The node opens a [`RocksEngine`] with `open_cluster_node` and supplies its own [`CommitLog`].
//! 2. On the leader, an [`EngineWriter`] evaluates each group of writes and passes the resulting
//!    [`CommitRecord`] to that log.
//! 3. Every node applies committed records through [`Replica`] and serves clients through
//!    [`EngineReader`].

// Opening the engine, applying committed records, and serving reads and writes.
pub use crate::{
    engine::{
        durable::OpenLogParams,
        replica::{Replica, SnapshotOrigin},
    },
    expiry::store_clock::StoreClock,
    log::applied_state::AppliedState,
    rocksdb::RocksEngine,
    store::{reads::EngineReader, writer::EngineWriter},
};

// The commit log that the cluster implements, its records, and how the change feed and the archive
// use it.
pub use crate::log::{
    CommitLog,
    archive_retention::RetainedLog,
    change_feed::{
        MatchingRecords,
        history::{HistoryReader, ReadableLog},
    },
    commit_record::{CommitRecord, KeyChange, NewState, RECEIPTS_META_KEY},
};

// The write-ahead log. The Raft log is stored in the same file format.
pub use crate::log::wal::{
    AppendError, ClosedSegment, LogOffset, LogReader, LogStats, RawWalRecord, WalRecovery,
    WriteAheadLog,
    mark::{ACCEPT_LOSS_FILE, AppliedPosition, HighWaterMark, StoredHighWaterMark},
};

// The data directory, disk space, revisions, and shared limits.
pub use crate::{
    data_dir::{RAFT_DIR, data_directory::has_served, identity::cluster_name, new_id},
    disk::small_files::write_atomically,
    engine::revisions::unused_revision,
    limits::CLOSE_MS_MAX,
};

/// The amounts of disk space that the engine reserves.
pub mod reserve {
    pub use crate::disk::reserve::{RUNNING_BYTES, STARTUP_BYTES};
}

pub use kvstore_storage::deliberate_bug;
