//! The contract of kvstore's data tier: [`Store`], its numbered clauses ([`contract`]), backups, and what all backends share.
//!
//! It knows no backend, and nothing of HTTP, settings or the command line. The crate `kvstore-conformance` holds a backend to the clauses.

mod archive;
pub mod background;
mod backing_store;
mod backup;
mod budget;
mod clock;
mod cluster;
pub mod contract;
mod error;
pub mod limits;
pub mod metrics;
pub mod permissions;
mod position;
mod private_dir;
mod rejection;
mod response_memory;
mod store;
mod store_state;

pub use archive::{
    ArchiveControl, ArchiveHealth, ArchiveRole, ArchiveSource, LogRecord, RecordId, RestorePoint,
    RestoreSink,
};
pub use backing_store::{
    BackingStore, CacheWriteGuard, FIRST_EPOCH, Fence, FenceAgreement, FenceNode, FenceOperation,
    NodeId,
};
pub use backup::{
    check_report::{CheckObserver, CheckProgress, CheckSummary, Finding},
    checkpoint::Checkpoint,
    collection::{BackupCollection, DatedBackup, NewBackup},
    directory::{BackupDir, BackupError},
    location::{EnclosingDir, find_enclosing_dir},
    writer::publish_backup,
};
pub use budget::{Budget, MemoryPlan, Reservation, Reserved};
pub use clock::{Clock, ManualClock, SystemClock};
pub use cluster::{ClusterStatus, MemberRole, MemberStatus, MembershipChange};
pub use error::{DiskShortage, EngineError, OpenError, StoreError};
pub use metrics::describe_metrics;
pub use position::Position;
pub use private_dir::{create_private_dir, remove_world_access};
pub use rejection::{Reason, Rejection, RejectionClass};
pub use response_memory::{
    ResponseReservation, ValueReservation, reserve_for_entry, reserve_for_patch,
};
pub use store::{CacheStatus, Capabilities, NO_CHANGE_FEED, Status, Store, ValueVisitor};
pub use store_state::StoreState;
