//! The request for a page of a collection's elements over HTTP, and its result.

use bytes::Bytes;
use kvstore_structures::{Element, json_chunks};
use kvstore_types::{CollectionKind, GroupRecord};

/// A request for a page of elements.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ElementsQuery {
    pub cursor: Option<String>,
    pub limit: usize,
    /// Whether to read from the end of the collection.
    pub reverse: bool,
    /// Whether a hash's field that has a TTL includes its deadline.
    pub with_field_ttls: bool,
}

impl ElementsQuery {
    /// Asks for the first elements.
    #[must_use]
    pub const fn new(limit: usize) -> Self {
        Self { cursor: None, limit, reverse: false, with_field_ttls: false }
    }
}

/// The result of reading elements.
#[derive(Debug)]
pub enum ElementsOutcome {
    Page(ElementsPage),
    NotFound,
    /// The key holds a string or a JSON document.
    WrongType,
    BadCursor,
}

/// Consecutive elements from one state of a collection.
#[derive(Debug)]
#[non_exhaustive]
pub struct ElementsPage {
    pub kind: CollectionKind,
    pub revision: u64,
    /// The number of elements in the whole collection.
    pub length: u64,
    /// The highest ID that a stream has ever had.
    pub last_id: Option<String>,
    /// A JSON array, without its closing bracket and without `large_element`.
    pub(super) json: Bytes,
    /// The last element, if it is too large to be converted at once.
    pub(super) large_element: Option<Box<Element>>,
    /// The cursor for the next page, if there are more elements.
    pub next: Option<String>,
    /// The cursor of the first page of a stream's consumer groups, if it has had any.
    pub groups_cursor: Option<String>,
    /// A page of consumer groups has these records instead of elements.
    pub groups: Vec<GroupRecord>,
}

impl ElementsPage {
    /// Returns the JSON array of the elements in pieces.
    pub fn json_chunks(&self) -> impl Iterator<Item = Bytes> + use<> {
        let large = self.large_element.as_ref().map(|element| json_chunks(element, self.kind));
        [self.json.clone()].into_iter().chain(large.into_iter().flatten()).chain(["]".into()])
    }

    /// Returns the size of the JSON that is in memory. A large element has its own reservation.
    #[must_use]
    pub const fn buffered_bytes(&self) -> usize {
        self.json.len()
    }

    #[must_use]
    pub const fn has_large_element(&self) -> bool {
        self.large_element.is_some()
    }
}
