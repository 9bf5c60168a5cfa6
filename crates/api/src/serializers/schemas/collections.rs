//! The OpenAPI schemas of the operations on the elements of a collection.

use serde::Serialize;
use utoipa::ToSchema;

use super::{TtlOrKeep, requests::RevisionOrTag};

/// The type of a collection, as the Redis command `TYPE` reports it.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum CollectionType {
    List,
    Set,
    Zset,
    Stream,
    Hash,
}

/// An element is a string in a list or set, `[member, score]` in a sorted set, `[field, value]` in
/// a hash, and `[ID, field, value, ...]` in a stream. Scores are strings. NUL and each byte that is
/// not valid UTF-8 are mapped to a private-use character. Its code point is the sum of 0x10FE00 and
/// the byte, so 0x81 becomes U+10FE81.
///
/// With `field_ttls=true`, a field that has a TTL is `[field, value, time]`. The time is when the
/// field expires, as a string of Unix milliseconds.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum CollectionElement {
    Text(String),
    Strings(Vec<String>),
}

/// An element to add. It has the form of `CollectionElement`, but a score may also be a number. A
/// hash's field may have a third string, which is its expiry time in Unix milliseconds. The latest
/// time is 70368744177663.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum AppendedElement {
    Text(String),
    Parts(Vec<TextOrScore>),
}

/// A part of an element. Only a score can be a number.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum TextOrScore {
    Text(String),
    Score(f64),
}

/// One page of a collection.
#[derive(Serialize, ToSchema)]
pub(crate) struct CollectionPage {
    /// The key of the collection.
    key: String,
    /// The type of the collection.
    r#type: CollectionType,
    /// The number of elements in the whole collection.
    length: u64,
    /// The revision of the last write to the collection.
    revision: u64,
    /// The highest ID that a stream has ever had. Other types do not have this field.
    #[schema(required = false, nullable = false)]
    last_id: Option<String>,
    /// The elements on this page.
    elements: Vec<CollectionElement>,
    /// If a stream has had consumer groups, the cursor of the first page of those groups.
    #[schema(required = false, nullable = false)]
    groups_cursor: Option<String>,
    /// A page of consumer groups has these records instead of elements.
    #[schema(required = false, nullable = false)]
    groups: Option<Vec<GroupRecord>>,
    /// The cursor of the next page, or null on the last page.
    #[schema(required = true)]
    next_cursor: Option<String>,
}

/// The elements to add to a collection.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AppendBody {
    /// The type of the collection. It must match the type of an existing collection.
    r#type: CollectionType,
    /// The elements to add. In a stream, the ID `*` lets the server assign the next ID.
    #[schema(max_items = 10_000)]
    elements: Vec<AppendedElement>,
    /// Set to true to insert each element at the front of a list, as `LPUSH` does.
    #[schema(required = false, nullable = false)]
    front: Option<bool>,
    /// Set to true to delete the key's current value and expiry in the same write.
    #[schema(required = false, nullable = false)]
    replace: Option<bool>,
    /// Raises the last ID of a stream to this ID after the elements have been added.
    #[schema(required = false, nullable = false)]
    last_id: Option<String>,
    /// The consumer groups, consumers and pending entries to create or update in a stream.
    #[schema(required = false, nullable = false, max_items = 10_000)]
    groups: Option<Vec<GroupRecord>>,
    /// The new TTL in seconds, or null to remove the expiry. If this is omitted or `keep`, the
    /// expiry is unchanged.
    #[schema(required = false)]
    ttl: Option<TtlOrKeep>,
    /// When the collection expires, unless `ttl` is present.
    #[schema(format = DateTime, required = false, nullable = false)]
    expires_at: Option<String>,
    /// The original Redis name, if the key is its shortened form. Exports have this field.
    #[schema(required = false, nullable = false)]
    redis_name: Option<String>,
    /// An ID of your choice. The elements go to a hidden copy of the key with this ID, which expires
    /// an hour after its last append.
    #[schema(required = false, nullable = false)]
    stage: Option<String>,
    /// Set to true to move the hidden copy named by `stage` to the key. Unless `replace` is set, the
    /// request fails with 412 if the key exists, and the copy is discarded.
    #[schema(required = false, nullable = false)]
    commit: Option<bool>,
    /// Requires the key to have this revision or ETag. `*` only requires the key to exist.
    #[schema(required = false, nullable = false)]
    if_match: Option<RevisionOrTag>,
    /// Requires that the key does not exist. The value must be `*`.
    #[schema(required = false, nullable = false, pattern = r"^\*$")]
    if_none_match: Option<String>,
}

/// The result of an append.
#[derive(Serialize, ToSchema)]
pub(crate) struct AppendedLength {
    /// The key of the collection.
    key: String,
    /// The type of the collection.
    r#type: CollectionType,
    /// The number of elements in the collection after the append.
    length: u64,
    /// The revision of the write. It is present if the request had a condition and changed something.
    #[schema(required = false, nullable = false)]
    revision: Option<u64>,
}

/// One piece of the state of a stream's consumer groups. A group precedes its consumers and its
/// pending entries. Times are Unix timestamps in milliseconds.
#[derive(Serialize, ToSchema)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum GroupRecord {
    Stream {
        /// The number of entries that were ever added to the stream.
        entries_added: u64,
        /// The highest ID of a deleted entry.
        max_deleted_entry_id: String,
    },
    Group {
        /// The name of the group.
        name: String,
        /// The ID of the last entry that was delivered to the group.
        last_delivered_id: String,
        /// The number of entries that the group has read, or null if it is unknown.
        entries_read: Option<u64>,
    },
    Consumer {
        /// The name of the group.
        group: String,
        /// The name of the consumer.
        name: String,
        /// When the consumer last tried to read or claim entries.
        seen_time: u64,
        /// When the consumer last received entries, or null if it never has.
        active_time: Option<u64>,
    },
    Pending {
        /// The name of the group.
        group: String,
        /// The consumer that has not acknowledged the entry yet.
        consumer: String,
        /// The ID of the stream entry.
        id: String,
        /// When the entry was last delivered.
        delivery_time: u64,
        /// The number of times that the entry was delivered.
        deliveries: u64,
    },
}
