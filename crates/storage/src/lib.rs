//! The contract of kvstore's data tier: [`Store`], its numbered clauses ([`contract`]), backups, and what all backends share.
//!
//! It knows no backend, and nothing of HTTP, settings or the command line. The crate `kvstore-conformance` holds a backend to the clauses.

mod allowance;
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
mod refusal;
mod store;
mod store_state;

pub use allowance::{Allowance, ValueShare, hold_entry, hold_for_patch};
pub use archive::{
    ArchiveControl, ArchiveHealth, ArchiveRole, ArchiveSource, LogRecord, RecordId, RestorePoint,
    RestoreSink,
};
pub use backing_store::{
    Agreement, BackingStore, Cover, FIRST_EPOCH, Fence, FenceNode, NodeId, Turn,
};
pub use backup::{
    check_report::{CheckObserver, CheckProgress, Checked, Finding},
    checkpoint::Checkpoint,
    directory::{BackupDir, BackupError},
    folder::{BackupFolder, DatedBackup, NewBackup},
    location::{Within, lies_within},
    writer::publish_backup,
};
pub use budget::{Budget, Held, MemoryPlan, Reservation};
pub use clock::{Clock, ManualClock, SystemClock};
pub use cluster::{ClusterStatus, MemberRole, MemberStatus, MembershipChange};
pub use error::{EngineError, OpenError, Shortage, StoreError};
pub use metrics::describe_metrics;
pub use position::Position;
pub use private_dir::{create_private_dir, shut_out_others};
pub use refusal::{Reason, Refusal, RefusalClass};
pub use store::{CacheStatus, Capabilities, NO_CHANGES, ShowValue, Status, Store};
pub use store_state::StoreState;
