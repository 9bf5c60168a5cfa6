//! The service tier. Start in `entries/` with the five basic operations: [`Session::put_value`],
//! [`Session::read_value`], [`Session::read_range`], [`Session::batch`] and
//! [`Session::delete_value`].
//!
//! This tier enforces the rules that apply to every protocol: permissions, limits, the memory
//! budget and shutdown. It does not depend on HTTP or SQL. Each request starts with
//! [`Service::enter`].
//!
//! No layer in this table uses a layer above it:
//!
//! | Layer | Folders |
//! |---|---|
//! | Operations | `entries`, `collections`, `change_feed`, `eviction`, `redis`, `administration`, `access` |
//! | Their shared steps | `transactions`, `cluster` |
//! | `Service` and `Session` | `service` |
//! | The components that `Service` holds | `scheduler`, `admission`, `tokens`, `monitoring` |

mod access;
mod administration;
mod admission;
mod change_feed;
mod cluster;
mod collections;
mod entries;
mod eviction;
mod limits;
mod monitoring;
mod redis;
mod scheduler;
mod service;
mod tasks;
mod tokens;
mod transactions;

pub use access::caller_cache::CallerCache;
pub use administration::backup::PreparedBackup;
pub use administration::health::{NodeHealth, PersistenceStatus};
pub use administration::scheduled_backups::BackupSchedule;
pub use administration::usage::{KeyUsage, UsagePage, UsageTotals};
pub use admission::backup_limiter::BackupTransfer;
pub use admission::cache::prefixes::check_cache_prefix;
pub use admission::uploads::Upload;
pub use admission::writer_markers::KeyWriters;
pub use change_feed::changes::{ChangesPage, ChangesQuery, Watcher};
pub use cluster::node_requests::{NodeInbox, NodeMessage};
pub use collections::{
    AppendElements, AppendExtras, AppendOutcome, AppendStage, ElementsOutcome, ElementsPage,
    ElementsQuery, reclaimed_fields,
};
pub use entries::batch::{BatchExtras, BatchItemOutcome, BatchOutcome, WriteSource};
pub use entries::delete_range::DeletedRange;
pub use entries::delete_value::{DeleteOutcome, DeleteValue};
pub use entries::export::{Export, ExportPart, ExportedElements, ExportedEntries};
pub use entries::flush_steps::FlushStart;
pub use entries::patch_value::{PatchOutcome, PatchValue};
pub use entries::put_value::{PutOutcome, PutValue};
pub use entries::read_many::ReadManyResult;
pub use entries::read_range::ReadRangeResult;
pub use entries::read_range::delimited::{DelimitedPage, DelimitedQuery};
pub use entries::read_range::previews::PreviewPage;
pub use entries::read_value::ReadValueResult;
pub use kvstore_storage::{
    ArchiveHealth, Budget, ClusterStatus, CompactionProgress, DiskShortage, ForwardTopic,
    ForwardedRequest, MemberRole, MemberStatus, MembershipChange, NodeRole, Rejection,
    RejectionClass, RejectionReason, Reservation, ReservedRead, StartOrder, Store, StoreError,
    StoreState, StoreStatus, deliberate_bug, long_work, metrics::reclaimed_entries,
};
pub use kvstore_structures::{
    Caller, Channel, CollectionSettings, DeletionAudit, Element, FunctionLibraries, LongName,
    PendingRejection, Permission, PermissionGrant, ServiceError, is_paged_head,
};
pub use limits::{SLOW_LOG_ENTRIES_MAX, SLOW_LOG_MS_DEFAULT, USAGE_RANKED_KEYS_MAX};
pub use monitoring::backup_tracker::BackupHealth;
pub use monitoring::limit_log::{log_limit_once, log_setting_once};
pub use monitoring::nodes::{NodeProbeState, OtherNodes};
pub use monitoring::slow_log::{SlowLog, SlowLogEntry, SlowRequest};
pub use redis::commands::{RedisBatch, RedisBatchMode, RedisCommandRunner, RedisFailure};
pub use scheduler::{
    spec::{DeclaredKeys, ReadRequirement, TransactionSpec},
    threads::ReadPool,
};
pub use service::session::{ResourceDemand, Session, SessionPauseGuard};
pub use service::{Service, ServiceLimits};
pub use tokens::access_document::{TokenRecord, TokenSpec, count_tokens};
pub use tokens::{AuthenticationFailure, TokenCache};
pub use transactions::{InlineRead, MissingKeyWatch, ReadObstacle};
