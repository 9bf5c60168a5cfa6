//! The service tier. Start in `entries/` with the five basic operations: [`Session::put_value`],
//! [`Session::read_value`], [`Session::read_range`], [`Session::batch`] and
//! [`Session::delete_value`].
//!
//! This tier enforces the rules that apply to every protocol: permissions, limits, the memory
//! budget and shutdown. It does not depend on HTTP or SQL. Each request starts with
//! [`Service::enter`].

mod access;
mod administration;
mod admission;
mod change_feed;
mod cluster;
mod collections;
mod entries;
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
pub use admission::uploads::Upload;
pub use change_feed::changes::{ChangesPage, ChangesQuery, Watcher};
pub use collections::{
    AppendElements, AppendExtras, AppendOutcome, AppendStage, ElementsOutcome, ElementsPage,
    ElementsQuery, reclaimed_fields,
};
pub use entries::batch::{BatchExtras, BatchItemOutcome, BatchOutcome};
pub use entries::delete_range::DeletedRange;
pub use entries::delete_value::{DeleteOutcome, DeleteValue};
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
    ForwardedRequest, MemberRole, MemberStatus, MembershipChange, Rejection, RejectionClass,
    RejectionReason, Reservation, ReservedRead, StartOrder, Store, StoreError, StoreState,
    StoreStatus, deliberate_bug, long_work, metrics::reclaimed_entries,
};
pub use kvstore_structures::Audience;
pub use kvstore_structures::Caller;
pub use kvstore_structures::Channel;
pub use kvstore_structures::DeletionAudit;
pub use kvstore_structures::LongName;
pub use kvstore_structures::PendingRejection;
pub use kvstore_structures::Permission;
pub use kvstore_structures::PermissionGrant;
pub use kvstore_structures::ServiceError;
pub use kvstore_structures::{
    Collection, CollectionSettings, Consumer, ConsumerGroup, Element, FieldDeadline, FieldExpiry,
    FieldTtl, GroupsSize, MemberFilter, MemberUse, PendingEntry, StreamCounters, StreamGroups,
    format_double, format_stream_id, has_field_ttls, parse_score, parse_stream_id, score_key,
};
pub use kvstore_structures::{
    CommitRevisions, KeyExpiry, TransactionValue, TransactionView, ViewError,
};
pub use kvstore_structures::{
    FunctionLibraries, FunctionLibrary, LibrariesDigest, LibraryFunction,
};
pub use limits::{SLOW_LOG_ENTRIES_MAX, SLOW_LOG_MS_DEFAULT, USAGE_RANKED_KEYS_MAX};
pub use monitoring::backup_tracker::BackupHealth;
pub use monitoring::limit_log::{log_limit_once, log_setting_once};
pub use monitoring::nodes::{NodeProbeState, OtherNodes};
pub use monitoring::slow_log::{SlowLog, SlowLogEntry, SlowRequest};
pub use redis::commands::{RedisBatch, RedisBatchMode, RedisCommandRunner, RedisFailure};
pub use scheduler::{
    manager::TransactionManager,
    spec::{DeclaredKeys, ReadRequirement, TransactionSpec},
    threads::ReadPool,
};
pub use service::session::{ResourceDemand, Session, SessionPauseGuard};
pub use service::{Service, ServiceLimits};
pub use tokens::access_document::{TokenRecord, TokenSpec, count_tokens};
pub use tokens::{AuthenticationFailure, TokenCache};
pub use transactions::{InlineRead, MissingKeyWatch, ReadObstacle};

pub use kvstore_structures::is_paged_head;
