//! Collects the elements of one page as a JSON array, for an HTTP response.

use kvstore_structures::{Collection, Element};
use kvstore_types::{CollectionKind, Timestamp};

use super::request::ElementsQuery;
use crate::limits::ELEMENTS_PAGE_BYTES_MAX;

pub(super) struct PageContents {
    /// A JSON array without its closing bracket.
    pub(super) json: Vec<u8>,
    /// The last element, if it is too large to be converted at once.
    pub(super) large_element: Option<Box<Element>>,
    /// The number of elements that the page has passed, including expired fields.
    pub(super) element_count: u64,
    pub(super) last_sort_key: u128,
    kind: CollectionKind,
    /// Whether the deadlines of a hash's fields are left out.
    omits_deadlines: bool,
    /// The time by which fields have expired, if this is a hash with field TTLs.
    now: Option<Timestamp>,
}

impl PageContents {
    pub(super) fn new(collection: &Collection, query: &ElementsQuery, now: Timestamp) -> Self {
        Self {
            json: vec![b'['],
            large_element: None,
            element_count: 0,
            last_sort_key: 0,
            kind: collection.elements().kind(),
            omits_deadlines: collection.uses_field_ttls() && !query.with_field_ttls,
            now: collection.uses_field_ttls().then_some(now),
        }
    }

    pub(super) const fn has_room(&self) -> bool {
        self.large_element.is_none() && self.json.len() < ELEMENTS_PAGE_BYTES_MAX
    }

    pub(super) fn push(&mut self, mut element: Element) {
        self.element_count += 1;
        self.last_sort_key = element.sort_key;
        if self.now.is_some_and(|now| element.has_expired(now)) {
            return;
        }

        let has_elements = self.json.len() > "[".len();
        if has_elements {
            self.json.push(b',');
        }

        // A field's deadline is part of its sort key, so clearing the sort key hides the deadline.
        if self.omits_deadlines {
            element.sort_key = 0;
        }

        if element.payload.len() > ELEMENTS_PAGE_BYTES_MAX / 4 {
            self.large_element = Some(Box::new(element));
        } else {
            element.write_json(self.kind, &mut self.json);
        }
    }
}
