//! The OpenAPI schemas of request bodies.

use std::collections::HashMap;

use serde::Serialize;
use utoipa::ToSchema;

use super::{Encoding, Entry};

/// Any JSON object.
#[derive(Serialize, ToSchema)]
pub(crate) struct AnyObject(HashMap<String, serde_json::Value>);

/// The fields to change and their new values. A null value removes the field.
#[derive(Serialize, ToSchema)]
pub(crate) struct MergePatch(HashMap<String, serde_json::Value>);

/// A patch, which merges fields, increments a number, or changes the TTL.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum PatchBody {
    Merge(MergeBody),
    Increment(IncrementBody),
    Ttl(TtlBody),
}

/// A patch that changes fields of a JSON value.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MergeBody {
    /// The fields to change. A null value removes the field.
    merge: MergePatch,
    /// The new TTL in seconds, or null to remove the expiry. If omitted, the expiry is unchanged.
    #[schema(minimum = 1, maximum = 315_360_000, required = false)]
    ttl: Option<u64>,
}

/// A patch that increments an integer value.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct IncrementBody {
    /// The amount to add to the integer value.
    increment: i64,
    /// The new TTL in seconds, or null to remove the expiry. If omitted, the expiry is unchanged.
    #[schema(minimum = 1, maximum = 315_360_000, required = false)]
    ttl: Option<u64>,
    /// The TTL in seconds to set if the increment creates the key. It cannot be combined with
    /// `ttl`.
    #[schema(minimum = 1, maximum = 315_360_000, required = false, nullable = false)]
    initial_ttl: Option<u64>,
}

/// A patch that only changes the entry's TTL.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TtlBody {
    /// The new TTL in seconds, or null to remove the expiry.
    #[schema(minimum = 1, maximum = 315_360_000, required = true)]
    ttl: Option<u64>,
}

/// The JSON body of a PUT request.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PutBody {
    /// The value. A string is stored as text. Any other JSON value is stored as JSON, and its
    /// numbers keep their full precision.
    value: serde_json::Value,
    /// Set to `base64` if `value` is binary data in base64.
    #[schema(required = false, nullable = false)]
    encoding: Option<Encoding>,
    /// The media type of the value.
    #[schema(example = "image/png", max_length = 255, required = false, nullable = false)]
    content_type: Option<String>,
    /// The TTL in seconds, or `keep` to retain the current expiry. Without `ttl` or `expires_at`,
    /// the entry does not expire. Null is the same as omitting the field.
    #[schema(required = false, nullable = false)]
    ttl: Option<TtlOrKeep>,
    /// Accepted so that you can send back an entry that you have read. It must equal the key in the
    /// URL.
    #[schema(required = false, nullable = false)]
    key: Option<String>,
    /// Ignored. It is accepted so that you can send back an entry that you have read.
    #[schema(required = false, nullable = false)]
    version: Option<u64>,
    /// Ignored, and not used as a precondition. It is accepted only together with `version`, so
    /// that you can send back an entry that you have read.
    #[schema(required = false, nullable = false)]
    revision: Option<u64>,
    /// Ignored. It is accepted so that you can send back an entry that you have read.
    #[schema(format = DateTime, required = false, nullable = false)]
    created_at: Option<String>,
    /// Ignored. It is accepted so that you can send back an entry that you have read.
    #[schema(format = DateTime, required = false, nullable = false)]
    updated_at: Option<String>,
    /// When the value expires, unless `ttl` is present. If this time has passed, the value expires
    /// immediately.
    #[schema(format = DateTime, required = false)]
    expires_at: Option<String>,
}

/// A TTL in seconds, or `keep` to retain the current expiry.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum TtlOrKeep {
    Seconds(TtlSeconds),
    Keep(KeepExpiry),
}

/// A TTL in seconds.
#[derive(Serialize, ToSchema)]
#[schema(minimum = 1, maximum = 315_360_000)]
pub(crate) struct TtlSeconds(u64);

/// Retains the entry's current expiry.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum KeepExpiry {
    Keep,
}

/// One operation in a batch. It must have exactly one of `value`, `merge`, `increment`,
/// `"delete": true`, or `"check": true`. A check requires a condition.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BatchItem {
    /// The key to write, delete or check. A key can appear only once in a batch.
    #[schema(min_length = 1, max_length = 255, pattern = r"^[^\x00]+$")]
    key: String,
    /// The value. A string is stored as text. Any other JSON value is stored as JSON, and its
    /// numbers keep their full precision.
    #[schema(required = false)]
    value: Option<serde_json::Value>,
    /// The fields to change in a JSON value. A null value removes the field.
    #[schema(required = false, nullable = false)]
    merge: Option<MergePatch>,
    /// The amount to add to the integer value. A missing key counts as 0.
    #[schema(required = false, nullable = false)]
    increment: Option<i64>,
    /// The TTL in seconds to set if the increment creates the key.
    #[schema(minimum = 1, maximum = 315_360_000, required = false, nullable = false)]
    initial_ttl: Option<u64>,
    /// Set to true to delete the key.
    #[schema(required = false, nullable = false)]
    delete: Option<bool>,
    /// Set to true to check the item's condition without changing the key.
    #[schema(required = false, nullable = false)]
    check: Option<bool>,
    /// Set to `base64` if `value` is binary data in base64.
    #[schema(required = false, nullable = false)]
    encoding: Option<Encoding>,
    /// The media type of the value.
    #[schema(example = "image/png", max_length = 255, required = false, nullable = false)]
    content_type: Option<String>,
    /// With `value`, this is the TTL in seconds or `keep`, and omitting it stores a value that does
    /// not expire. With `merge` or `increment`, this is the TTL in seconds or null to remove the
    /// expiry, and omitting it leaves the expiry unchanged.
    #[schema(required = false)]
    ttl: Option<TtlOrKeep>,
    /// Requires the key to have this revision or ETag. `*` only requires the key to exist.
    #[schema(required = false, nullable = false)]
    if_match: Option<RevisionOrTag>,
    /// Requires that the key does not exist. The value must be `*`.
    #[schema(required = false, nullable = false, pattern = r"^\*$")]
    if_none_match: Option<String>,
    /// Ignored. It is accepted so that you can send back an entry that you have read.
    #[schema(required = false, nullable = false)]
    version: Option<u64>,
    /// Ignored, and not used as a precondition. It is accepted only together with `version`, so
    /// that you can send back an entry that you have read.
    #[schema(required = false, nullable = false)]
    revision: Option<u64>,
    /// Ignored. It is accepted so that you can send back an entry that you have read.
    #[schema(format = DateTime, required = false, nullable = false)]
    created_at: Option<String>,
    /// Ignored. It is accepted so that you can send back an entry that you have read.
    #[schema(format = DateTime, required = false, nullable = false)]
    updated_at: Option<String>,
    /// When the value expires, unless `ttl` is present. If this time has passed, the value expires
    /// immediately.
    #[schema(format = DateTime, required = false)]
    expires_at: Option<String>,
    /// The original Redis name, if the key is its shortened form. Exports have this field.
    #[schema(required = false, nullable = false)]
    redis_name: Option<String>,
}

/// A revision number or an ETag.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum RevisionOrTag {
    Revision(u64),
    Tag(String),
}

/// A list of operations that are applied atomically.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BatchBody {
    /// The operations, each on a different key.
    #[schema(min_items = 1, max_items = 10_000)]
    items: Vec<BatchItem>,
}

/// The entries to restore.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RestoreBody {
    /// The restore is applied only if this is the store's last applied revision. Use 0 for an empty
    /// store, and then `applied_revision` from the previous response.
    #[schema(maximum = 9_007_199_254_740_992_i64)]
    if_applied_revision: u64,
    /// The entries with their metadata, as an export contains them.
    #[schema(min_items = 1, max_items = 10_000)]
    items: Vec<Entry>,
}

/// The keys to read.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReadBody {
    /// The keys, in the order in which their entries are returned.
    #[schema(max_items = 1_000)]
    keys: Vec<String>,
}
