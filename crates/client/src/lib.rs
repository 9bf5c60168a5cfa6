//! The Rust client for kvstore's REST API.
//!
#![doc = include_str!("../README.md")]
#![warn(missing_docs)]

mod address;
mod append;
mod archive;
mod backup;
mod batch;
mod bulk_writes;
mod call_list;
mod changes;
mod client;
mod compaction;
mod delete;
mod elements;
mod encoded;
mod entry;
mod error;
mod export;
mod get;
mod health;
mod import_line;
mod import_origin;
mod limits;
mod link;
mod members;
mod pages;
mod patch;
mod prefix;
mod proxy;
mod put;
mod raw_entries;
mod raw_json;
mod raw_pages;
mod raw_values;
mod read_many;
mod redis;
mod response;
mod response_status;
mod restore;
mod retries;
mod send;
mod slow_log;
mod tokens;
mod transport;
mod usage;
mod write_queue;

pub use address::AddressError;
pub use append::{AppendOptions, AppendResponse};
pub use backup::BackupStream;
pub use batch::{BatchItem, BatchResponse};
pub use bytes::Bytes;
pub use changes::{Change, Changes};
pub use client::{Client, ClientOptions};
pub use compaction::Compaction;
pub use delete::DeleteOptions;
pub use elements::{CollectionSummary, ElementsResponse};
pub use encoded::EncodedItems;
pub use entry::{Entry, RawEntry};
pub use error::{ClientError, Problem, ValidationError, WriteOutcome};
pub use export::{ExportPart, ExportStream, ExportedElements, RawExportPart};
pub use health::{Health, Readiness};
pub use import_line::{ImportLine, ImportLineError, Lines};
pub use import_origin::ImportOrigin;
pub use kvstore_types::{
    self as types, CollectionKind, Condition, Edit, Expiry, GroupRecord, IdempotencyKey,
    IdempotencyKeyError, Key, KeyError, MediaType, MediaTypeError, Revision, Timestamp, Ttl,
    TtlError,
};
pub use members::{ClusterHealth, ClusterMember, MemberHealth};
pub use pages::{PageQuery, Pages};
pub use patch::{PatchOptions, PatchResponse};
pub use prefix::Prefix;
pub use proxy::HttpsProxy;
pub use put::{PutOptions, PutResponse};
pub use raw_entries::{PageEntry, RawEntries};
pub use raw_pages::RawPage;
pub use raw_values::{PageValue, RawValues};
pub use redis::redis_bytes;
pub use reqwest::Upgraded;
pub use restore::RestoreResponse;
pub use retries::{Backoff, Retries};
pub use slow_log::{SlowLog, SlowLogEntry};
pub use tokens::{Access, Grant, NewToken, Token};
pub use usage::{FolderUsage, KeyUsage, UsagePage, UsageTotals};
