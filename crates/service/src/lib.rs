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
mod error;
mod limits;
mod monitoring;
mod redis;
mod service;
mod transactions;

pub use access::access_document::{TokenRecord, TokenSpec, count_tokens};
pub use access::caller::Caller;
pub use access::caller_cache::CallerCache;
pub use access::grant::PermissionGrant;
pub use access::permission::Permission;
pub use access::tokens::{AuthenticationFailure, TokenCache};
pub use administration::backup::PreparedBackup;
pub use administration::backup_limiter::BackupTransfer;
pub use administration::backup_tracker::BackupHealth;
pub use administration::scheduled_backups::BackupSchedule;
pub use administration::usage::{KeyUsage, UsagePage, UsageTotals};
pub use admission::rejections::PendingRejection;
pub use admission::session::{ResourceDemand, Session, SessionPauseGuard};
pub use admission::uploads::Upload;
pub use change_feed::changes::{ChangesPage, ChangesQuery, Watcher};
pub use change_feed::channel::Channel;
pub use change_feed::message_keys::Audience;
pub use collections::{
    AppendElements, AppendExtras, AppendOutcome, AppendStage, Collection, CollectionSettings,
    Consumer, ConsumerGroup, Element, ElementsOutcome, ElementsPage, ElementsQuery, FieldDeadline,
    FieldExpiry, FieldTtl, GroupsSize, MemberFilter, MemberUse, PendingEntry, StreamCounters,
    StreamGroups, format_double, format_stream_id, has_field_ttls, parse_score, parse_stream_id,
    reclaimed_fields, score_key,
};
pub use entries::batch::{BatchExtras, BatchItemOutcome, BatchOutcome};
pub use entries::delete_range::DeletedRange;
pub use entries::delete_value::{DeleteOutcome, DeleteValue};
pub use entries::patch_value::{PatchOutcome, PatchValue};
pub use entries::put_value::{PutOutcome, PutValue};
pub use entries::read_many::ReadManyResult;
pub use entries::read_range::ReadRangeResult;
pub use entries::read_range::delimited::{DelimitedPage, DelimitedQuery};
pub use entries::read_range::previews::PreviewPage;
pub use entries::read_value::ReadValueResult;
pub use error::ServiceError;
pub use kvstore_storage::{
    ArchiveHealth, Budget, ClusterStatus, CompactionProgress, Destination, DiskShortage,
    ForwardTopic, ForwardedRequest, MemberRole, MemberStatus, MembershipChange, Rejection,
    RejectionClass, RejectionReason, Reservation, ReservedRead, StartOrder, Store, StoreError,
    StoreState, StoreStatus, deliberate_bug, long_work, metrics::reclaimed_entries,
};
pub use limits::{SLOW_LOG_ENTRIES_MAX, SLOW_LOG_MS_DEFAULT, USAGE_RANKED_KEYS_MAX};
pub use monitoring::deletion_audit::DeletionAudit;
pub use monitoring::health::{NodeHealth, PersistenceStatus};
pub use monitoring::limit_log::{log_limit_once, log_setting_once};
pub use monitoring::nodes::{NodeProbeState, OtherNodes};
pub use monitoring::slow_log::{SlowLog, SlowLogEntry, SlowRequest};
pub use redis::commands::{RedisBatch, RedisBatchMode, RedisCommandRunner, RedisFailure};
pub use redis::function_libraries::{
    FunctionLibraries, FunctionLibrary, LibrariesDigest, LibraryFunction,
};
pub use redis::long_names::LongName;
pub use service::{Service, ServiceLimits};
pub use transactions::{
    CommitRevisions, DeclaredKeys, FlushStart, InlineRead, KeyExpiry, MissingKeyWatch,
    ReadObstacle, ReadPool, ReadRequirement, TransactionManager, TransactionSpec, TransactionValue,
    TransactionView, ViewError,
};
