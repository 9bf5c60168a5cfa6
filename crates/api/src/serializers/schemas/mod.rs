//! The schemas in the OpenAPI document.
//!
//! These types exist only for documentation. Requests are parsed in `put_body.rs`, `patch_body.rs`
//! and `batch_items/mod.rs`, and responses are written in `entry/mod.rs`. `openapi/entry_fields.rs`
//! adds the metadata fields to each schema that contains an entry.
#![cfg(test)]
#![expect(
    dead_code,
    reason = "these types are only read by the macros that generate the OpenAPI document"
)]

mod calls;
mod collections;
mod redis;
mod requests;

use serde::Serialize;
use utoipa::ToSchema;

pub(crate) use calls::*;
pub(crate) use collections::*;
pub(crate) use redis::*;
pub(crate) use requests::*;

/// A key with its value and metadata.
#[derive(Serialize, ToSchema)]
pub(crate) struct Entry {
    /// The entry's key.
    #[schema(example = "user:1")]
    key: String,
    /// The value. Text is returned as a string. A JSON value is embedded as it was stored, and
    /// `content_type` is set. Binary data is returned as a base64 string, and `encoding` is set.
    #[schema(example = "Ada")]
    value: serde_json::Value,
    /// Present if the value is base64-encoded.
    #[schema(required = false, nullable = false)]
    encoding: Option<Encoding>,
    /// The media type that the value was stored with, if any.
    #[schema(example = "application/json", max_length = 255, required = false, nullable = false)]
    content_type: Option<String>,
    /// The URL of a large collection's elements. If it is present, ignore `value`.
    #[schema(required = false, nullable = false)]
    elements_url: Option<String>,
}

/// An entry whose value may be omitted. The value is omitted with `keys_only`, with
/// `Prefer: return=minimal`, and when the response to a patch is replayed.
#[derive(Serialize, ToSchema)]
pub(crate) struct ListedEntry {
    /// The entry's key.
    #[schema(example = "user:1")]
    key: String,
    /// The value, in the same format as in `Entry`.
    #[schema(example = "Ada", required = false)]
    value: Option<serde_json::Value>,
    /// The size of the entire value in bytes, or of the elements of a large collection.
    /// Present if `preview` was requested.
    #[schema(required = false, nullable = false)]
    size: Option<u64>,
    /// The start of the value, either as text that ends at a character boundary or as base64.
    /// Present if `preview` was requested.
    #[schema(required = false, nullable = false)]
    preview: Option<String>,
    /// Present if the value or its preview is base64-encoded.
    #[schema(required = false, nullable = false)]
    encoding: Option<Encoding>,
    /// The media type that the value was stored with, if any.
    #[schema(example = "application/json", max_length = 255, required = false, nullable = false)]
    content_type: Option<String>,
    /// The URL of a large collection's elements. If it is present, ignore `value`.
    #[schema(required = false, nullable = false)]
    elements_url: Option<String>,
}

/// The encoding of a binary value.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Encoding {
    Base64,
}

/// The raw bytes of a value.
#[derive(Serialize, ToSchema)]
#[schema(value_type = String, format = Binary)]
pub(crate) struct Bytes(Vec<u8>);

/// The result of a range delete.
#[derive(Serialize, ToSchema)]
pub(crate) struct DeletedKeys {
    /// The number of keys that this request deleted.
    deleted: u64,
    /// Whether part of the range remains. If so, repeat the request with `next_cursor`.
    has_more: bool,
    /// The last key that was examined. Present only if `has_more` is true.
    #[schema(required = false, nullable = false)]
    next_cursor: Option<String>,
}

/// The result of each item in request order, or a summary with `Prefer: return=minimal`.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum BatchAnswer {
    Items(Vec<DoneItem>),
    Minimal(MinimalAnswer),
}

/// The result of one batch item.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum DoneItem {
    Stored(Entry),
    Deleted(DeletedItem),
    Checked(CheckedItem),
}

/// The result of a delete item.
#[derive(Serialize, ToSchema)]
pub(crate) struct DeletedItem {
    /// The item's key.
    key: String,
    /// Whether the key existed before the delete.
    deleted: bool,
}

/// The result of a check item whose condition was met.
#[derive(Serialize, ToSchema)]
pub(crate) struct CheckedItem {
    /// The item's key.
    key: String,
    /// Always true, because a failed check fails the whole batch.
    checked: bool,
}

/// A summary of a batch's result.
#[derive(Serialize, ToSchema)]
pub(crate) struct MinimalAnswer {
    /// The number of items in the batch.
    count: u64,
    /// The revision of the batch. Omitted if the batch changed nothing.
    #[schema(required = false, nullable = false)]
    revision: Option<u64>,
}

/// The result of a restore.
#[derive(Serialize, ToSchema)]
pub(crate) struct RestoreAnswer {
    /// The number of restored entries.
    count: u64,
    /// The store's last applied revision after the restore.
    applied_revision: u64,
}

/// The entry for each requested key in request order, or null if the key does not exist.
#[derive(Serialize, ToSchema)]
pub(crate) struct ManyAnswer {
    /// One entry or null for each requested key.
    results: Vec<Option<Entry>>,
}

/// One page of a key listing.
#[derive(Serialize, ToSchema)]
pub(crate) struct Page {
    /// The number of entries on this page, or the number counted with `count_only`.
    count: u64,
    /// The entries in key order.
    results: Vec<ListedEntry>,
    /// With `delimiter`, the common prefixes of the grouped keys. Each prefix ends with the
    /// delimiter.
    #[schema(required = false, nullable = false)]
    prefixes: Option<Vec<String>>,
    /// Whether to continue with `next_cursor`. A page can be short or empty although more follow.
    has_more: bool,
    /// The last key that was examined. Present only if `has_more` is true.
    #[schema(required = false, nullable = false)]
    next_cursor: Option<String>,
    /// With `redis_names=true`, the original Redis name of each shortened key that has one. Bytes
    /// are escaped as in the elements of a collection.
    #[schema(required = false, nullable = false)]
    redis_names: Option<std::collections::HashMap<String, String>>,
}

/// One page of the change feed, in commit order.
#[derive(Serialize, ToSchema)]
pub(crate) struct Changes {
    /// The changes, oldest first.
    changes: Vec<Change>,
    /// With `initial=true`, indicates that the client has now received all entries that existed
    /// when it started.
    #[schema(required = false, nullable = false)]
    current: Option<bool>,
    /// With `initial=true`, indicates that all entries are being sent again. The client must
    /// discard the entries that it received earlier.
    #[schema(required = false, nullable = false)]
    reset: Option<bool>,
    /// The cursor for the next request. It is always present, and it advances even if no changes
    /// match.
    #[schema(example = "9ae16a3b2f90404f-5ca1ab1e-2a-0-1-1f40")]
    next_cursor: String,
}

/// A change to one key.
#[derive(Serialize, ToSchema)]
pub(crate) struct Change {
    /// The kind of change.
    r#type: ChangeType,
    /// The key that changed.
    #[schema(example = "user:1")]
    key: String,
    /// The revision of the write that made the change. For an `expire`, the revision of the expired
    /// entry.
    #[schema(minimum = 1)]
    revision: u64,
    /// The new value, in the same format as in `Entry`. The value and the entry's metadata are
    /// present only for a `put`.
    #[schema(example = "Ada", required = false)]
    value: Option<serde_json::Value>,
    /// Present if the value is base64-encoded.
    #[schema(required = false, nullable = false)]
    encoding: Option<Encoding>,
    /// The media type that the value was stored with, if any.
    #[schema(example = "application/json", max_length = 255, required = false, nullable = false)]
    content_type: Option<String>,
    /// The URL of a large collection's elements. If it is present, ignore `value`.
    #[schema(required = false, nullable = false)]
    elements_url: Option<String>,
}

/// Whether a key was written, was deleted, or was removed because its TTL expired.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ChangeType {
    Put,
    Delete,
    Expire,
}

/// An error response in the RFC 9457 problem details format.
#[derive(Serialize, ToSchema)]
pub(crate) struct Problem {
    /// A stable identifier of the kind of error, which programs can compare.
    #[schema(example = "urn:kvstore:problem:bad-key")]
    r#type: String,
    /// A short summary of the kind of error.
    title: String,
    /// The HTTP status code of the response.
    status: u16,
    /// A human-readable explanation of what went wrong and what to do.
    detail: String,
    /// A copy of `detail` for Upstash's clients. Only the paths under `/redis/` have this field.
    #[schema(required = false, nullable = false)]
    error: Option<String>,
    /// The validation errors in the request body, up to a maximum of 100.
    #[schema(required = false, nullable = false)]
    errors: Option<Vec<Fault>>,
    /// A stable reason code, present with statuses 429, 503, 504 and 507. Later versions may add
    /// codes. `docs/reference/errors.md` explains each one.
    #[schema(required = false, nullable = false, example = "too_many_requests")]
    reason: Option<String>,
    /// Whether the write may have been applied. Present in every 5xx response to a write.
    #[schema(required = false, nullable = false)]
    outcome: Option<Outcome>,
    /// Identifies the request in the server log.
    request_id: String,
}

/// A validation error in the request body.
#[derive(Serialize, ToSchema)]
pub(crate) struct Fault {
    /// A JSON pointer to the invalid part of the body.
    #[schema(example = "/items/3/ttl")]
    pointer: String,
    /// The reason why that part is invalid.
    detail: String,
}

/// The outcome of a failed write. `not_applied` means that nothing changed, and `unknown` means
/// that the write may have been applied.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    NotApplied,
    Unknown,
}
