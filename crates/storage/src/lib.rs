//! The storage interface of kvstore: the [`Store`] trait, the numbered clauses that specify its
//! behavior ([`contract`]), backups, and code shared by all backends.
//!
//! This crate is independent of any backend, and of HTTP, settings and the command line. The
//! `kvstore-conformance` crate tests a backend against the clauses.

mod archive;
pub mod background;
mod backing_store;
mod backup;
mod budget;
mod bulk_order;
mod cleanup;
mod clock;
mod cluster;
mod cluster_node;
mod compaction;
mod confirmed_time;
pub mod contract;
pub mod deliberate_bug;
mod dir_entries;
pub mod early_evictions;
mod error;
mod forwarding;
mod hold_time;
pub mod job_health;
pub mod limits;
pub mod long_work;
mod long_work_turns;
mod maintenance;
mod memory_plan;
pub mod metrics;
mod part_keys;
pub mod permissions;
mod position;
mod private_dir;
mod rejection;
mod response_memory;
mod skipped_time;
mod snapshot;
mod space_class;
mod start_order;
mod store;
mod store_state;
mod store_status;
mod time_limits;
mod value_memory;
mod write_size;

pub use archive::{
    ArchiveControl, ArchiveHealth, ArchiveRole, ArchiveSource, LogCheckpoint, LogRecord, RecordId,
    RestorePoint, RestoreSink,
};
pub use backing_store::{
    BackingStore, CacheWriteGuard, FIRST_EPOCH, Fence, FenceAgreement, FenceNode, FenceOperation,
    NodeId,
};
pub use backup::{
    check_report::{CheckFinding, CheckObserver, CheckProgress, CheckSummary},
    checkpoint::Checkpoint,
    collection::{BackupCollection, DatedBackup},
    directory::{BackupDir, BackupError},
    location::{EnclosingDir, find_enclosing_dir},
    new_backup::NewBackup,
    writer::publish_backup,
};
pub use budget::{Budget, Reservation, ReservedRead};
pub use bulk_order::BulkRank;
pub use cleanup::{Cleanup, creating_directories, remove_busy_dir};
pub use clock::{Clock, ManualClock, SystemClock};
pub use cluster::{ClusterStatus, MemberRole, MemberStatus, MembershipChange};
pub use cluster_node::ClusterNode;
pub use compaction::{CompactionError, CompactionProgress, CompactionReporter};
pub use confirmed_time::ConfirmedTime;
pub use dir_entries::describe_entries;
pub use error::{DiskShortage, EngineError, OpenError, StoreError};
pub use forwarding::{ForwardTopic, ForwardedMerge, ForwardedRequest, WriteGate};
pub use hold_time::hold_time;
pub use maintenance::Maintenance;
pub use memory_plan::MemoryPlan;
pub use metrics::describe_metrics;
pub use part_keys::{PART_PREFIX, owner_record_of};
pub use position::Position;
pub use private_dir::{create_private_dir, remove_world_access};
pub use rejection::{Rejection, RejectionClass, RejectionReason};
pub use response_memory::ResponseReservation;
pub use skipped_time::SkippedTime;
pub use snapshot::StoreSnapshot;
pub use space_class::SpaceClass;
pub use start_order::StartOrder;
pub use store::{NO_CHANGE_FEED, StartedRead, Store, ValueVisitor};
pub use store_state::StoreState;
pub use store_status::{CacheStatus, StoreCapabilities, StoreStatus};
pub use time_limits::TimeLimits;
pub use value_memory::{ValueReservation, reserve_for_entry, reserve_for_patch};
pub use write_size::WriteSize;
