//! Reads and appends the elements of lists, sets, sorted sets, streams and large hashes.
//!
//! An element is JSON. It is a string in a list or set, `[member, score]` in a sorted set,
//! `[field, value]` in a hash, and `[ID, field, value, ...]` in a stream. Binary data in the
//! strings is escaped with [`kvstore_types::escape`].
//!
//! A hash's field that has a TTL is `[field, value, time]`, with its expiry time as a string of Unix
//! milliseconds. An append accepts that form, and [`Client::read_elements_with_field_ttls`] returns
//! it.

use kvstore_types::{
    CollectionKind, Expiry, GroupRecord, IdempotencyKey, Key, MediaType, Revision, Ttl,
};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;

use crate::{
    Client, ClientError, encoded::RequestBody, put::with_conditions, response::AcceptedStatus,
    send::RetrySafety,
};

/// The query parameter that asks for the TTLs of hash fields.
pub(crate) const FIELD_TTLS: &str = "field_ttls";

/// One page of a collection.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ElementsResponse {
    /// The type of the collection.
    pub kind: CollectionKind,
    /// The number of elements in the whole collection.
    pub length: u64,
    /// The revision of the last write.
    pub revision: Revision,
    /// The highest ID that a stream has ever had.
    pub last_id: Option<String>,
    /// The elements of this page.
    pub elements: Vec<Box<RawValue>>,
    /// The cursor of the next page, or `None` on the last page.
    pub next_cursor: Option<String>,
    /// If a stream has had consumer groups, the cursor of the first page of those groups.
    pub groups_cursor: Option<String>,
    /// A page of consumer groups has these records instead of elements.
    pub groups: Vec<GroupRecord>,
}

impl ElementsResponse {
    /// Returns whether this page is certain to follow the previous page without a gap or overlap.
    /// `kind` and `revision` are those of the previous page. The cursors of lists and sorted sets
    /// depend on positions, so a write between two pages can cause elements to be skipped or
    /// repeated.
    #[must_use]
    pub fn continues(&self, kind: CollectionKind, revision: Revision) -> bool {
        let has_positions = matches!(kind, CollectionKind::List | CollectionKind::SortedSet);
        self.kind == kind && (!has_positions || self.revision == revision)
    }
}

/// Options for [`Client::append_elements`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct AppendOptions {
    /// Inserts each element at the front of a list, as `LPUSH` does.
    pub at_front: bool,
    /// Deletes the key's current value and expiry in the same write.
    pub replace: bool,
    /// Raises the last ID of a stream after the elements have been added.
    pub last_id: Option<String>,
    /// The consumer groups to create or update in a stream.
    pub groups: Vec<GroupRecord>,
    /// The new expiry. By default, the expiry is unchanged.
    pub expiry: Expiry,
    /// An idempotency key, which makes retries safe. The client then retries automatically.
    pub idempotency: Option<IdempotencyKey>,
    /// The original Redis name, if the key is its shortened form, as exports contain it.
    pub redis_name: Option<String>,
    /// Appends to a hidden copy of the key, which this ID names, instead of the key. To write a
    /// large collection atomically, send its parts with the same ID and set `commit` on the last
    /// part.
    pub stage: Option<String>,
    /// Moves the hidden copy to the key. Unless `replace` is set, the key must not exist.
    pub commit: bool,
    /// The strings of one more element, which are sent as raw bytes instead of as JSON.
    pub attached: Option<Vec<Vec<u8>>>,
}

impl Default for AppendOptions {
    fn default() -> Self {
        Self {
            at_front: false,
            replace: false,
            last_id: None,
            groups: Vec::new(),
            expiry: Expiry::Keep,
            idempotency: None,
            redis_name: None,
            stage: None,
            commit: false,
            attached: None,
        }
    }
}

/// The result of a successful append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct AppendResponse {
    /// The number of elements in the collection after the append.
    pub length: u64,
    /// Whether this is the replayed response to an earlier request with the same idempotency key.
    pub replayed: bool,
}

/// The type and length of a collection, as recorded in the entry of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct CollectionSummary {
    /// The type of the collection.
    pub kind: CollectionKind,
    /// The number of elements.
    pub length: u64,
    /// Whether the elements are stored outside the entry. If they are, the entry's value is not a
    /// copy of the collection, and only [`Client::read_elements`] returns the elements.
    pub is_paged: bool,
}

impl CollectionSummary {
    /// Returns the summary, or `None` if an entry with this media type and value is not a
    /// collection.
    #[must_use]
    pub fn of(content_type: Option<&str>, value: &[u8]) -> Option<Self> {
        let kind = CollectionKind::of(Some(&MediaType::new(content_type?).ok()?))?;
        let WireCollectionHead { length, elements } = serde_json::from_slice(value).ok()?;
        Some(Self { kind, length, is_paged: elements.is_none() })
    }
}

#[derive(Deserialize)]
struct WireCollectionHead {
    length: u64,
    elements: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct WireElementsResponse {
    key: String,
    r#type: CollectionKind,
    length: u64,
    revision: u64,
    last_id: Option<String>,
    elements: Vec<Box<RawValue>>,
    next_cursor: Option<String>,
    groups_cursor: Option<String>,
    #[serde(default)]
    groups: Vec<GroupRecord>,
}

#[derive(Deserialize)]
struct WireAppendResponse {
    length: u64,
}

impl Client {
    /// Reads up to `limit` elements of a collection. `cursor` is `None` for the first page, and
    /// then the previous page's `next_cursor`. Returns `None` if the key does not exist.
    ///
    /// # Errors
    /// See [`ClientError`]. Status 409 means that the key holds a string or a JSON document.
    pub async fn read_elements(
        &self,
        key: &Key,
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        self.request_elements(key, cursor, limit, Vec::new()).await
    }

    /// Like [`Self::read_elements`], but a hash's field that has a TTL is `[field, value, time]`.
    /// The time is when the field expires, as a string of Unix milliseconds. This also works with a
    /// server that predates field TTLs.
    ///
    /// # Errors
    /// Fails like [`Self::read_elements`].
    pub async fn read_elements_with_field_ttls(
        &self,
        key: &Key,
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        let query = vec![(FIELD_TTLS, "true".to_owned())];
        match self.request_elements(key, cursor, limit, query).await {
            Err(error) if predates_field_ttls(&error) => {
                self.read_elements(key, cursor, limit).await
            }
            result => result,
        }
    }

    async fn request_elements(
        &self,
        key: &Key,
        cursor: Option<&str>,
        limit: usize,
        mut query: Vec<(&'static str, String)>,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        query.push(("limit", limit.to_string()));
        if let Some(cursor) = cursor {
            query.push(("cursor", cursor.to_owned()));
        }

        let url = self.address.elements(key, &query);
        let response = self
            .send(RetrySafety::Read, AcceptedStatus::KeyNotFound, || self.http.get(&url))
            .await?;
        if response.status == 404 {
            return Ok(None);
        }

        let page: WireElementsResponse = response.json()?;
        if page.key != key.as_str() {
            return Err(ClientError::BadAnswer(format!(
                "the request was for {key:?}, but the response is for {:?}",
                page.key
            )));
        }

        Ok(Some(ElementsResponse {
            kind: page.r#type,
            length: page.length,
            revision: Revision(page.revision),
            last_id: page.last_id,
            elements: page.elements,
            next_cursor: page.next_cursor,
            groups_cursor: page.groups_cursor,
            groups: page.groups,
        }))
    }

    /// Atomically adds a JSON array of up to 10,000 elements to a collection, and creates the
    /// collection if the key does not exist.
    ///
    /// # Errors
    /// See [`ClientError`]. Status 409 means that the key holds a value of another type.
    pub async fn append_elements(
        &self,
        key: &Key,
        kind: CollectionKind,
        elements: &RawValue,
        options: &AppendOptions,
    ) -> Result<AppendResponse, ClientError> {
        let attachment = options.attached.as_deref().map(encode_attachment);
        let body =
            RequestBody::new(append_body(kind, elements, options).into(), attachment.as_deref());

        let url = self.address.elements(key, &[]);
        let idempotency = options.idempotency.as_ref();
        let response = self
            .send(RetrySafety::of(idempotency), AcceptedStatus::Success, || {
                with_conditions(body.add_to(self.http.post(&url)), None, idempotency)
            })
            .await?;

        response.check_key(key)?;
        let WireAppendResponse { length } = response.json()?;
        Ok(AppendResponse { length, replayed: response.replayed() })
    }
}

/// Returns whether a server has rejected [`FIELD_TTLS`] as an unknown parameter. Such a server has
/// no field TTLs, so the request returns the same data without the parameter.
pub(crate) fn predates_field_ttls(error: &ClientError) -> bool {
    let ClientError::Refused { problem } = error else { return false };
    problem.status == 400 && problem.detail.contains(FIELD_TTLS)
}

/// Concatenates strings, each preceded by its length as a big-endian `u32`.
fn encode_attachment(strings: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for string in strings {
        bytes.extend(u32::try_from(string.len()).unwrap_or(u32::MAX).to_be_bytes());
        bytes.extend(string);
    }
    bytes
}

fn append_body(kind: CollectionKind, elements: &RawValue, options: &AppendOptions) -> String {
    let mut fields = String::new();
    if options.at_front {
        fields.push_str(",\"front\":true");
    }
    if options.replace {
        fields.push_str(",\"replace\":true");
    }
    if options.commit {
        fields.push_str(",\"commit\":true");
    }

    push_string_field(&mut fields, "last_id", options.last_id.as_deref());
    push_string_field(&mut fields, "redis_name", options.redis_name.as_deref());
    push_string_field(&mut fields, "stage", options.stage.as_deref());
    if !options.groups.is_empty() {
        fields.push_str(&format!(",\"groups\":{}", serde_json::json!(options.groups)));
    }
    if let Expiry::Set(ttl) = options.expiry {
        fields.push_str(&expiry_field(ttl));
    }

    format!("{{\"type\":\"{}\"{fields},\"elements\":{}}}", kind.name(), elements.get())
}

/// Appends a comma and a JSON field, unless `text` is `None`.
fn push_string_field(fields: &mut String, name: &str, text: Option<&str>) {
    if let Some(text) = text {
        fields.push_str(&format!(",\"{name}\":{}", serde_json::Value::from(text)));
    }
}

/// Returns a comma and the JSON field that sets the expiry, or that clears it if `ttl` is `None`.
fn expiry_field(ttl: Option<Ttl>) -> String {
    if let Some(deadline) = ttl.and_then(Ttl::deadline)
        && let Ok(deadline) = jiff::Timestamp::from_microsecond(deadline.as_micros())
    {
        return format!(",\"expires_at\":\"{deadline}\"");
    }

    let seconds = serde_json::Value::from(ttl.map(Ttl::as_seconds));
    format!(",\"ttl\":{seconds}")
}
