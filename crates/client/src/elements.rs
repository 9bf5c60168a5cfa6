//! Reads the elements of lists, sets, sorted sets, streams and large hashes.
//!
//! An element is JSON. It is a string in a list or set, `[member, score]` in a sorted set,
//! `[field, value]` in a hash, and `[ID, field, value, ...]` in a stream. Binary data in the
//! strings is escaped with [`kvstore_types::escape`].
//!
//! A hash's field that has a TTL is `[field, value, time]`, with its expiry time as a string of Unix
//! milliseconds. An append accepts that form, and [`Client::read_elements_with_field_ttls`] returns
//! it.

use kvstore_types::{CollectionKind, GroupRecord, Key, MediaType, Revision};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;

use crate::{Client, ClientError, response::AcceptedStatus, send::RetrySafety};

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
pub(crate) struct WireElementsResponse {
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
    /// The time is when the field expires, as a string of Unix milliseconds.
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
        self.request_elements(key, cursor, limit, query).await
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

        Ok(Some(page.into()))
    }
}

impl From<WireElementsResponse> for ElementsResponse {
    fn from(page: WireElementsResponse) -> Self {
        Self {
            kind: page.r#type,
            length: page.length,
            revision: Revision(page.revision),
            last_id: page.last_id,
            elements: page.elements,
            next_cursor: page.next_cursor,
            groups_cursor: page.groups_cursor,
            groups: page.groups,
        }
    }
}
