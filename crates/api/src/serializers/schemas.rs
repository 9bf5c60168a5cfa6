//! The shapes that the OpenAPI document shows. They describe; what comes in is parsed by
//! `put_body.rs`, `patch_body.rs` and `batch_items.rs`, what goes out is written by `entry.rs`.
//! `openapi/entry_fields.rs` adds the metadata to each shape that shows an entry.

#![expect(dead_code, reason = "read by the macros that build the document")]

mod requests;

use serde::Serialize;
use utoipa::ToSchema;

pub(crate) use requests::*;

/// An entry.
#[derive(Serialize, ToSchema)]
pub(crate) struct Entry {
    #[schema(example = "user:1")]
    key: String,
    /// Text as a string; other JSON as it was stored, with `content_type` beside it; other bytes as base64, with `encoding` beside them.
    #[schema(example = "Ada")]
    value: serde_json::Value,
    /// There where the value is base64.
    #[schema(required = false, nullable = false)]
    encoding: Option<Encoding>,
    /// The media type that the value was stored with, if it has one.
    #[schema(example = "application/json", max_length = 255, required = false, nullable = false)]
    content_type: Option<String>,
}

/// An entry whose value may be left out: in a page with `keys_only`, in an answer to `Prefer: return=minimal`, and in the repeated answer to a patch.
#[derive(Serialize, ToSchema)]
pub(crate) struct ListedEntry {
    #[schema(example = "user:1")]
    key: String,
    /// As in `Entry`.
    #[schema(example = "Ada", required = false)]
    value: Option<serde_json::Value>,
    /// In a page with `preview`: the bytes of the whole value.
    #[schema(required = false, nullable = false)]
    size: Option<u64>,
    /// In a page with `preview`: the beginning of the value, as text up to the last whole character, or as base64.
    #[schema(required = false, nullable = false)]
    preview: Option<String>,
    /// There where the value or its preview is base64.
    #[schema(required = false, nullable = false)]
    encoding: Option<Encoding>,
    /// The media type that the value was stored with, if it has one.
    #[schema(example = "application/json", max_length = 255, required = false, nullable = false)]
    content_type: Option<String>,
}

/// How a value that is not text is written.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Encoding {
    Base64,
}

/// A value, byte for byte.
#[derive(Serialize, ToSchema)]
#[schema(value_type = String, format = Binary)]
pub(crate) struct Bytes(Vec<u8>);

/// How many keys were deleted.
#[derive(Serialize, ToSchema)]
pub(crate) struct DeletedKeys {
    deleted: u64,
    has_more: bool,
    /// The last key examined; there exactly when `has_more` is true.
    #[schema(required = false, nullable = false)]
    next_cursor: Option<String>,
}

/// What became of each item, in their order; or, with `Prefer: return=minimal`, their count.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum BatchAnswer {
    Items(Vec<DoneItem>),
    Minimal(MinimalAnswer),
}

/// What became of an item.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum DoneItem {
    Stored(Entry),
    Deleted(DeletedItem),
    Checked(CheckedItem),
}

/// The key is absent now.
#[derive(Serialize, ToSchema)]
pub(crate) struct DeletedItem {
    key: String,
    /// Whether it was there before.
    deleted: bool,
}

/// The key's condition held.
#[derive(Serialize, ToSchema)]
pub(crate) struct CheckedItem {
    key: String,
    checked: bool,
}

/// What a batch did, in short.
#[derive(Serialize, ToSchema)]
pub(crate) struct MinimalAnswer {
    count: u64,
    /// Left out where nothing changed.
    #[schema(required = false, nullable = false)]
    revision: Option<u64>,
}

/// What a restore did.
#[derive(Serialize, ToSchema)]
pub(crate) struct RestoreAnswer {
    count: u64,
    /// The store's last applied revision now.
    applied_revision: u64,
}

/// An entry or null for each key, in their order.
#[derive(Serialize, ToSchema)]
pub(crate) struct ManyAnswer {
    results: Vec<Option<Entry>>,
}

/// A page.
#[derive(Serialize, ToSchema)]
pub(crate) struct Page {
    count: u64,
    results: Vec<ListedEntry>,
    /// With `delimiter`: what longer keys begin with, up to the delimiter and with it.
    #[schema(required = false, nullable = false)]
    prefixes: Option<Vec<String>>,
    has_more: bool,
    /// The last key examined; there exactly when `has_more` is true.
    #[schema(required = false, nullable = false)]
    next_cursor: Option<String>,
}

/// Changes in the order of their commits.
#[derive(Serialize, ToSchema)]
pub(crate) struct Changes {
    changes: Vec<Change>,
    /// With `initial=true`: the reader knows all that there was when it asked.
    #[schema(required = false, nullable = false)]
    current: Option<bool>,
    /// With `initial=true`: the entries come anew, and what the reader knew before does not count.
    #[schema(required = false, nullable = false)]
    reset: Option<bool>,
    /// The place after them. It is always there, and moves on also while nothing matches.
    #[schema(example = "9ae16a3b2f90404f-5ca1ab1e-2a-0-1-1f40")]
    next_cursor: String,
}

/// What became of a key.
#[derive(Serialize, ToSchema)]
pub(crate) struct Change {
    r#type: ChangeType,
    #[schema(example = "user:1")]
    key: String,
    /// The batch that did it; of an entry that expired, its own.
    #[schema(minimum = 1)]
    revision: u64,
    /// Of a put, as are all members after it: as in `Entry`.
    #[schema(example = "Ada", required = false)]
    value: Option<serde_json::Value>,
    #[schema(required = false, nullable = false)]
    encoding: Option<Encoding>,
    #[schema(example = "application/json", max_length = 255, required = false, nullable = false)]
    content_type: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ChangeType {
    Put,
    Delete,
    /// Its time to live was over, and it was removed.
    Expire,
}

/// An error (RFC 9457).
#[derive(Serialize, ToSchema)]
pub(crate) struct Problem {
    #[schema(example = "urn:kvstore:problem:bad-key")]
    r#type: String,
    title: String,
    status: u16,
    /// One sentence that a person can act on.
    detail: String,
    /// One for each fault of the body; at most 100.
    #[schema(required = false, nullable = false)]
    errors: Option<Vec<Fault>>,
    /// On 429, 503, 504 and 507: why, as a word that keeps its meaning. Later versions add words; `docs/reference/errors.md` explains each.
    #[schema(required = false, nullable = false, example = "too_many_requests")]
    reason: Option<String>,
    /// On every 5xx to a write.
    #[schema(required = false, nullable = false)]
    outcome: Option<Outcome>,
    /// Names the request in the server's log.
    request_id: String,
}

/// One fault of a body.
#[derive(Serialize, ToSchema)]
pub(crate) struct Fault {
    /// A JSON pointer into the body.
    #[schema(example = "/items/3/ttl")]
    pointer: String,
    detail: String,
}

/// What is known of a failed write.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    NotApplied,
    Unknown,
}
