//! The kvstore data model: keys, entries, writes and their outcomes, and the function that
//! evaluates a write.
//!
//! This crate performs no I/O, never reads the clock, and is independent of any storage backend.
//! Constructors validate their input, so other code can assume that values of these types are
//! valid.

#![warn(missing_docs)]

pub mod backup;
mod batch;
mod collection;
mod commit_hold;
pub mod encoding;
mod entry;
pub mod escape;
mod evaluate;
mod feed;
pub mod glob;
mod group_record;
mod idempotency;
mod idempotency_key;
mod json;
mod key;
pub mod limits;
mod merge_patch;
mod outcome;
mod patch;
mod range;
mod receipt;
pub mod redis_names;
mod request_hash;
mod restore;
mod time;
mod ttl;
mod value;
mod wire_entry;

pub use batch::{BatchError, Condition, Item, Mutation, WriteBatch};
pub use collection::CollectionKind;
#[doc(hidden)]
pub use commit_hold::CommitHold;
pub use encoding::DecodeError;
pub use entry::{Consistency, Entry, Header, Projection, Revision};
pub use evaluate::{Change, Evaluation, evaluate, next_stamp};
pub use feed::{
    ChangeEvent, ChangesCursor, FeedCursor, FeedCursorError, FeedPage, FeedQuery, KnownKeys,
};
pub use group_record::GroupRecord;
pub use idempotency::{IdempotencyRecord, RecordedItem};
pub use idempotency_key::{IdempotencyKey, IdempotencyKeyError, RequestHash};
pub use json::{JsonString, json_error};
pub use key::{Key, KeyError};
pub use outcome::{Applied, FailedCondition, FailedPatch, ItemOutcome, Kind, Outcome};
pub use patch::{Edit, Expiry, Patch, PatchError};
pub use range::{KeyFilter, KeyRange, Page, RangeError, RangeQuery};
pub use receipt::{ForwardId, Receipt};
pub use restore::{
    MetadataError, RESTORED_NUMBER_MAX, RestoreBatch, RestoreEvaluation, RestoreItem,
    RestoreOutcome, evaluate_restore,
};
pub use time::Timestamp;
pub use ttl::{Ttl, TtlError};
pub use value::{MediaType, MediaTypeError, Value, ValueParts, keep_alive};
pub use wire_entry::{FieldType, WireEntry, WireField};
