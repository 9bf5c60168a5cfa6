//! The data model of kvstore: what a key, an entry, a write and its outcome are, and the one function that decides a write.
//!
//! This crate does no I/O, reads no clock and knows no backend. Values of its types are valid once built: what was checked in
//! a constructor is not checked again further in.

#![warn(missing_docs)]

pub mod backup;
mod batch;
pub mod encoding;
mod entry;
mod evaluate;
mod feed;
mod idempotency;
mod idempotency_key;
mod json;
mod key;
pub mod limits;
mod merge_patch;
mod outcome;
mod patch;
mod range;
mod restore;
mod time;
mod ttl;
mod value;
mod wire_entry;

pub use batch::{BatchError, Condition, Item, Mutation, WriteBatch};
pub use encoding::DecodeError;
pub use entry::{Consistency, Entry, Header, Projection, Revision};
pub use evaluate::{Change, Evaluation, evaluate, next_stamp};
pub use feed::{
    ChangeEvent, ChangesCursor, FeedCursor, FeedCursorError, FeedPage, FeedQuery, KnownKeys,
};
pub use idempotency::{IdempotencyRecord, RecordedItem};
pub use idempotency_key::{IdempotencyKey, IdempotencyKeyError, RequestHash};
pub use json::{Text, json_fault};
pub use key::{Key, KeyError};
pub use outcome::{Applied, FailedCondition, ItemOutcome, Kind, Outcome, UnfitItem};
pub use patch::{Edit, Expiry, Patch, Unfit};
pub use range::{KeyFilter, KeyRange, Page, RangeError, RangeQuery};
pub use restore::{
    MetadataError, RESTORED_NUMBER_MAX, RestoreBatch, RestoreEvaluation, RestoreItem,
    RestoreOutcome, evaluate_restore,
};
pub use time::Timestamp;
pub use ttl::{Ttl, TtlError};
pub use value::{MediaType, MediaTypeError, Value, ValueParts, keep_alive};
pub use wire_entry::{MemberForm, WireEntry, WireMember};
