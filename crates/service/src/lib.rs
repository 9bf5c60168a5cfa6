//! The service tier, which implements kvstore's operations with one module per operation.
//!
//! It enforces the rules that apply to every protocol: permissions, limits, the memory budget, and
//! shutdown. It does not depend on HTTP or SQL. A protocol starts each request by calling
//! [`Service::enter`].

mod access;
mod access_document;
mod archive;
mod backup;
mod backup_limiter;
mod backup_tracker;
mod batch;
mod caller_cache;
mod changes;
mod collections;
mod compaction;
mod delete_range;
mod delete_value;
mod deletion_audit;
mod error;
mod forwarding;
mod grant;
mod health;
mod limit_log;
mod limits;
mod load;
mod long_names;
mod low_space;
mod manage_tokens;
mod members;
mod messages;
mod name_collector;
mod nodes;
mod patch_value;
mod permission;
mod put_value;
mod read_delimited;
mod read_each;
mod read_many;
mod read_page;
mod read_previews;
mod read_range;
mod read_value;
mod redis_commands;
mod rejections;
mod restore;
mod scheduled_backups;
mod service;
mod session;
mod signed_urls;
mod slow_log;
mod tokens;
mod transact;
mod uploads;
mod usage;

pub use access::Caller;
pub use access_document::{TokenRecord, TokenSpec, count_tokens};
pub use backup::PreparedBackup;
pub use backup_limiter::BackupTransfer;
pub use backup_tracker::BackupHealth;
pub use batch::{BatchExtras, BatchItemOutcome, BatchOutcome};
pub use caller_cache::CallerCache;
pub use changes::{ChangesPage, ChangesQuery, Watcher};
pub use collections::{
    AppendElements, AppendExtras, AppendOutcome, AppendStage, Collection, CollectionSettings,
    Consumer, ConsumerGroup, Element, ElementsOutcome, ElementsPage, GroupsSize, MemberFilter,
    MemberUse, PendingEntry, StreamCounters, StreamGroups, format_double, format_stream_id,
    parse_score, parse_stream_id, score_key,
};
pub use delete_range::DeletedRange;
pub use delete_value::{DeleteOutcome, DeleteValue};
pub use deletion_audit::DeletionAudit;
pub use error::ServiceError;
pub use grant::PermissionGrant;
pub use health::NodeHealth;
pub use kvstore_storage::{
    ArchiveHealth, Budget, ClusterStatus, CompactionProgress, DiskShortage, ForwardTopic,
    ForwardedRequest, MemberRole, MemberStatus, MembershipChange, Rejection, RejectionClass,
    RejectionReason, Reservation, ReservedRead, Store, StoreError, StoreState, StoreStatus,
    long_work, metrics::reclaimed_entries, mutant,
};
pub use limit_log::{log_limit_once, log_setting_once};
pub use limits::{SLOW_LOG_ENTRIES_MAX, SLOW_LOG_MS_DEFAULT, USAGE_RANKED_KEYS_MAX};
pub use long_names::LongName;
pub use messages::Channel;
pub use nodes::{NodeProbeState, OtherNodes};
pub use patch_value::{PatchOutcome, PatchValue};
pub use permission::Permission;
pub use put_value::{PutOutcome, PutValue};
pub use read_delimited::{DelimitedPage, DelimitedQuery};
pub use read_many::ReadManyResult;
pub use read_previews::PreviewPage;
pub use read_range::ReadRangeResult;
pub use read_value::ReadValueResult;
pub use redis_commands::{RedisBatch, RedisBatchMode, RedisCommandRunner, RedisFailure};
pub use rejections::PendingRejection;
pub use scheduled_backups::BackupSchedule;
pub use service::{Service, ServiceLimits};
pub use session::{ResourceDemand, Session, SessionPauseGuard};
pub use slow_log::{SlowLog, SlowLogEntry, SlowRequest};
pub use tokens::{AuthenticationFailure, TokenCache};
pub use transact::{
    DeclaredKeys, InlineRead, ReadObstacle, ReadPool, ReadRequirement, TransactionManager,
    TransactionSpec, TransactionValue, TransactionView, ViewError,
};
pub use uploads::Upload;
pub use usage::{KeyUsage, UsagePage, UsageTotals};
