//! The storage interface of kvstore: the [`Store`] trait, the numbered clauses that specify its
//! behavior ([`contract`]), backups, and code shared by all backends.
//!
//! This crate is independent of any backend, and of HTTP, settings and the command line. The
//! `kvstore-conformance` crate tests a backend against the clauses.

pub mod background;
mod backup;
mod clock;
pub mod contract;
pub mod deliberate_bug;
pub mod early_evictions;
mod error;
mod files;
pub mod job_health;
pub mod limits;
pub mod long_work;
mod memory;
mod message_keys;
pub mod metrics;
mod part_keys;
mod position;
mod rejection;
mod start_order;
mod store;
mod time_limits;
mod writes;

pub use backup::{
    check_report::{CheckFinding, CheckObserver, CheckProgress, CheckSummary},
    checkpoint::Checkpoint,
    collection::{BackupCollection, DatedBackup},
    directory::{BackupDir, BackupError},
    location::{EnclosingDir, find_enclosing_dir},
    new_backup::NewBackup,
    writer::publish_backup,
};
pub use clock::{Clock, ManualClock, SystemClock};
pub use error::{DiskShortage, EngineError, OpenError, StoreError};
pub use files::{
    cleanup::{Cleanup, creating_directories, remove_busy_dir},
    dir_entries::describe_entries,
    permissions,
    private_dir::{create_private_dir, remove_world_access},
};
pub use memory::{
    budget::{Budget, Reservation, ReservedRead},
    plan::MemoryPlan,
    response::ResponseReservation,
    value::{ValueReservation, reserve_for_entry, reserve_for_patch},
};
pub use message_keys::{MESSAGE_PREFIX, MESSAGE_SUFFIX, is_message_key};
pub use metrics::describe_metrics;
pub use part_keys::{PART_PREFIX, owner_record_of};
pub use position::Position;
pub use rejection::{Rejection, RejectionClass, RejectionReason};
pub use start_order::StartOrder;
pub use store::{
    StartedRead, Store, ValueVisitor,
    archive::{
        ArchiveControl, ArchiveHealth, ArchiveRole, ArchiveSource, LogCheckpoint, LogRecord,
        RecordId, RestorePoint, RestoreSink,
    },
    backing_store::{
        BackingStore, CacheWriteGuard, FIRST_EPOCH, Fence, FenceAgreement, FenceNode,
        FenceOperation, NodeId,
    },
    cache_room::{CacheRoom, CacheSettings},
    change_feed::{ChangeFeed, NO_CHANGE_FEED},
    cluster::{
        ClusterNode,
        forwarding::{ForwardTopic, ForwardedMerge, ForwardedRequest, LockMessage, WriteGate},
        status::{ClusterStatus, MemberRole, MemberStatus, MembershipChange},
    },
    compaction::{CompactionError, CompactionProgress, CompactionReporter},
    confirmed_time::{ConfirmedTime, SkippedTime},
    key_turn::{BusyKeys, KeyTurn},
    last_writes::{LastWrites, NO_LAST_WRITES},
    maintenance::Maintenance,
    node_presence::{NodePresence, NodeRole, PresentNode},
    shards::{Destination, Shards},
    snapshot::{SnapshotKind, StoreSnapshot},
    status::{CacheStatus, StoreCapabilities, StoreState, StoreStatus},
};
pub use time_limits::TimeLimits;
pub use writes::{
    bulk_order::BulkRank, hold_time::hold_time, size::WriteSize, space_class::SpaceClass,
};
