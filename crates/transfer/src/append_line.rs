//! The NDJSON lines that carry a large collection in several pieces:
//!
//! `{"key":"jobs","append":{"type":"list","replace":true,"elements":["a"]},"expires_at":"..."}`
//!
//! A hash with field TTLs has such lines even if it is small. A field with a TTL is
//! `["field","value","1800000000000"]`, with its expiry time in Unix milliseconds.
//!
//! The first line of a collection has `replace`, so importing a file twice has the same result as
//! importing it once. The last line of a stream has `last_id`. Every line has the expiry time, so
//! even a partly imported collection expires when the original does. The lines have no `value` and
//! no `revision`, so they cannot be mistaken for ordinary items.

use kvstore_types::{CollectionKind, GroupRecord, Key};
use serde::{Deserialize, Serialize};

/// One line. `E` is the representation of the array of elements.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AppendLine<E> {
    /// Accepts the field `large`, with which an export marks an oversized line. The field is added
    /// after serialization, by [`crate::large_line`].
    #[serde(default, rename = "large", skip_serializing)]
    pub(crate) _large: bool,
    pub(crate) key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) redis_name: Option<String>,
    pub(crate) append: AppendField<E>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) expires_at: Option<String>,
}

/// The `append` field of a line.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AppendField<E> {
    #[serde(rename = "type")]
    pub(crate) kind: CollectionKind,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) replace: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_id: Option<String>,
    pub(crate) elements: E,
    /// The consumer groups of a stream, in lines that follow its entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) groups: Vec<GroupRecord>,
}

impl AppendLine<[(); 0]> {
    /// Returns a line that deletes the key, by replacing it with a list that has no elements.
    pub(crate) fn deletion(key: &Key, redis_name: Option<String>) -> Self {
        let append = AppendField {
            kind: CollectionKind::List,
            replace: true,
            last_id: None,
            elements: [],
            groups: Vec::new(),
        };
        Self { _large: false, key: key.as_str().to_owned(), redis_name, append, expires_at: None }
    }
}
