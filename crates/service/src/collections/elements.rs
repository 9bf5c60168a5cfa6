//! Reads a page of a collection's elements for an HTTP request, as a step of a transaction.
//!
//! A page starts at a cursor, which has one of these forms:
//!
//! - `KEY-COUNT` is the usual form. It has a *sort key*, such as a score or a stream ID, and the
//!   number of elements with that sort key to skip. Adding or removing elements with other sort
//!   keys therefore does not move the cursor. A list has no sort keys, so its count is a position.
//! - `KEY-TAG` is for a set or hash whose elements are stored in a tree. Its sort keys are unique
//!   insertion counters, so all counts above 0 are equivalent. The count is therefore free to hold
//!   a *tag* that identifies the tree, because another tree has other sort keys for the same
//!   members. Nodes of earlier versions accept a tag, and their own cursors have a count of 1.
//! - `sCURSOR-TAG` is for a hash with field TTLs. A change of a field's TTL changes its sort key,
//!   so the hash is read in the order of a scan (`scan.rs`), in which no field moves.
//! - `@N` starts at position N, and continues by position.
//! - A cursor that starts with `g` reads the consumer groups of a stream instead of its elements.
//!
//! A *rank* counts from the first element, while a *position* counts from the end at which the read
//! starts. In a reverse read of 10 elements, position 0 is rank 9, and a cursor with a sort key
//! starts with `r`.
//!
//! For example, a sorted set has the scores 1, 5, 5, 5 and 9. After a page of three elements, the
//! cursor has the sort key of the score 5 and the count 2, so the next page starts at the third 5.
//!
//! A collection's *head* is the entry under its key. An *inline* collection keeps its elements in
//! the head, and a *paged* collection keeps them in a tree.

use bytes::Bytes;
use kvstore_types::{CollectionKind, GroupRecord, Key, Projection, limits::ELEMENTS_MAX};

use super::{
    collection::Collection,
    element::{Element, format_stream_id},
    element_chunks::json_chunks,
    group_records::GroupCursor,
    part_keys::hash,
    scan::cursor_of,
};
use crate::{TransactionView, ViewError, limits::ELEMENTS_PAGE_BYTES_MAX};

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
    json: Bytes,
    /// The last element, if it is too large to be converted at once.
    large_element: Option<Box<Element>>,
    /// The cursor for the next page, if there are more elements.
    pub next: Option<String>,
    /// The cursor of the first page of a stream's consumer groups, if it has had any.
    pub groups_cursor: Option<String>,
    /// Such a page has these records instead of elements.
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

/// The point in a collection at which a page starts.
#[derive(Clone, Copy)]
enum ElementCursor {
    Start,
    Position(u64),
    /// `KEY-COUNT` or `KEY-TAG`. In the second form, `skipped` holds the tag.
    SortKey {
        sort_key: u128,
        skipped: u64,
    },
    /// `sCURSOR-TAG`.
    Scan {
        cursor: u64,
        tree_tag: u64,
    },
}

/// Reads a collection in one direction. Its positions count from the end at which it starts.
struct PageReader<'a> {
    collection: &'a Collection,
    reverse: bool,
    /// Whether the deadlines of a hash's fields are left out.
    omits_deadlines: bool,
    /// The count that identifies the tree in a cursor, if this is a paged set or hash.
    tree_tag: Option<u64>,
}

/// The elements of a page.
struct PageContents {
    json: Vec<u8>,
    large_element: Option<Box<Element>>,
    /// The position after the last element.
    end: u64,
    /// The sort key of the last element.
    last_key: u128,
}

/// Reads one page of elements or of consumer groups, starting at a cursor.
pub(super) fn read_page(
    view: &mut TransactionView,
    key: &Key,
    query: &ElementsQuery,
) -> Result<ElementsOutcome, ViewError> {
    let ElementsQuery { limit, reverse, .. } = *query;
    let cursor = query.cursor.as_deref();
    if let Some(cursor) = cursor.and_then(GroupCursor::parse) {
        return read_groups(view, key, cursor, limit);
    }
    let Some(cursor) = ElementCursor::parse(cursor, reverse) else {
        return Ok(ElementsOutcome::BadCursor);
    };

    let Some(value) = view.get(key, Projection::Header)? else {
        return Ok(ElementsOutcome::NotFound);
    };
    let Some(kind) = CollectionKind::of(value.media_type.as_ref()) else {
        return Ok(ElementsOutcome::WrongType);
    };

    let collection = Collection::open(view, key.clone(), kind)?;
    let reader = PageReader::new(&collection, query);
    if reader.is_for_another_tree(cursor) {
        return Ok(ElementsOutcome::BadCursor);
    }

    let (contents, next) = reader.read_from(view, cursor, limit)?;
    Ok(ElementsOutcome::Page(ElementsPage {
        kind,
        revision: stored_revision(view, key)?,
        groups_cursor: collection.head.groups.map(|_| GroupCursor::START.to_string()),
        groups: Vec::new(),
        length: collection.len(),
        last_id: (kind == CollectionKind::Stream).then(|| format_stream_id(collection.last_id())),
        json: contents.json.into(),
        large_element: contents.large_element,
        next,
    }))
}

fn read_groups(
    view: &mut TransactionView,
    key: &Key,
    cursor: GroupCursor,
    limit: usize,
) -> Result<ElementsOutcome, ViewError> {
    let mut stream = match Collection::open(view, key.clone(), CollectionKind::Stream) {
        Ok(stream) if stream.head.groups.is_some() => stream,
        Ok(_) | Err(ViewError::WrongType) => return Ok(ElementsOutcome::BadCursor),
        Err(error) => return Err(error),
    };

    let (groups, next) = stream.groups(view).export(cursor, limit)?;
    Ok(ElementsOutcome::Page(ElementsPage {
        kind: CollectionKind::Stream,
        revision: stored_revision(view, key)?,
        length: stream.len(),
        last_id: Some(format_stream_id(stream.last_id())),
        json: "[".into(),
        large_element: None,
        next: next.map(|cursor| cursor.to_string()),
        groups_cursor: None,
        groups,
    }))
}

impl ElementCursor {
    /// Returns `None` if the cursor is malformed or is for the other direction.
    fn parse(text: Option<&str>, reverse: bool) -> Option<Self> {
        let Some(text) = text else { return Some(Self::Start) };
        if let Some(position) = text.strip_prefix('@') {
            return position.parse().ok().map(Self::Position);
        }

        if let Some(scan) = text.strip_prefix('s')
            && !reverse
        {
            let (cursor, tree_tag) = scan.split_once('-')?;
            let cursor = u64::from_str_radix(cursor, 16).ok()?;
            let tree_tag = u64::from_str_radix(tree_tag, 16).ok()?;
            return Some(Self::Scan { cursor, tree_tag });
        }

        let (sort_key, skipped) = text.strip_prefix(cursor_prefix(reverse))?.split_once('-')?;
        let sort_key = u128::from_str_radix(sort_key, 16).ok()?;
        let skipped = u64::from_str_radix(skipped, 16).ok()?;
        Some(Self::SortKey { sort_key, skipped })
    }
}

impl PageContents {
    fn starting_at(position: u64) -> Self {
        Self { json: vec![b'['], large_element: None, end: position, last_key: 0 }
    }
}

impl<'a> PageReader<'a> {
    fn new(collection: &'a Collection, query: &ElementsQuery) -> Self {
        // The tag is a hash of the tree's ID. `| 2` makes the tag at least 2, so that it differs
        // from the counts 0 and 1.
        let tree_tag = match collection.head.paged() {
            Some(head) if has_counters(collection.kind) => {
                Some(hash(head.tree.as_str().as_bytes()) as u64 | 2)
            }
            _ => None,
        };
        let omits_deadlines = collection.uses_field_ttls() && !query.with_field_ttls;
        Self { collection, reverse: query.reverse, omits_deadlines, tree_tag }
    }

    fn is_for_another_tree(&self, cursor: ElementCursor) -> bool {
        match cursor {
            ElementCursor::Start | ElementCursor::Position(_) => false,
            // Fields may have moved since the hash got its first field TTL.
            ElementCursor::SortKey { .. } if self.collection.uses_field_ttls() => true,
            ElementCursor::SortKey { skipped, .. } => {
                // In the cursor of a set or hash, a count above 1 is the tag of a tree.
                let has_tag = has_counters(self.collection.kind) && skipped > 1;
                has_tag && self.tree_tag != Some(skipped)
            }
            ElementCursor::Scan { tree_tag, .. } => self.tree_tag != Some(tree_tag),
        }
    }

    /// Returns a page and the cursor that follows it.
    fn read_from(
        &self,
        view: &mut TransactionView,
        cursor: ElementCursor,
        limit: usize,
    ) -> Result<(PageContents, Option<String>), ViewError> {
        match cursor {
            ElementCursor::Start => self.read_first_page(view, limit),
            ElementCursor::Scan { cursor, .. } => self.scan(view, cursor, limit),
            ElementCursor::Position(position) => {
                self.read_in_order(view, position.min(self.collection.len()), cursor, limit)
            }
            ElementCursor::SortKey { sort_key, skipped } => {
                let start = self.position_of(view, sort_key, skipped)?;
                self.read_in_order(view, start, cursor, limit)
            }
        }
    }

    /// Like [`Self::read_from`], but also chooses the kind of cursor that the later pages use.
    fn read_first_page(
        &self,
        view: &mut TransactionView,
        limit: usize,
    ) -> Result<(PageContents, Option<String>), ViewError> {
        let fields_may_move = self.collection.uses_field_ttls() && !self.is_read_whole();
        if !fields_may_move {
            return self.read_in_order(view, 0, ElementCursor::Start, limit);
        }

        // A scan has only one direction, so a reverse read continues by position.
        if self.reverse {
            return self.read_in_order(view, 0, ElementCursor::Position(0), limit);
        }
        self.scan(view, 0, limit)
    }

    /// Like [`Self::read_from`], in the collection's own order. `start` is the position of
    /// `cursor`.
    #[inline]
    fn read_in_order(
        &self,
        view: &mut TransactionView,
        start: u64,
        cursor: ElementCursor,
        limit: usize,
    ) -> Result<(PageContents, Option<String>), ViewError> {
        let contents = self.read(view, start, limit)?;
        let next = self.next_cursor(view, cursor, &contents)?;
        Ok((contents, next))
    }

    /// Like [`Self::read_from`], for a paged collection in the order of a scan.
    fn scan(
        &self,
        view: &mut TransactionView,
        cursor: u64,
        limit: usize,
    ) -> Result<(PageContents, Option<String>), ViewError> {
        let collection = self.collection;
        let (Some(head), Some(tree_tag)) = (collection.head.paged(), self.tree_tag) else {
            return Err(view.inconsistent_parts(&collection.key));
        };
        let (elements, mut next) = collection.paged(view, *head).scan(cursor, limit.max(1))?;

        let mut page = PageContents::starting_at(0);
        let mut has_room = true;
        for element in elements {
            if !has_room {
                // The next page starts at the first element that did not fit.
                let member =
                    element.member(collection.kind).ok_or_else(|| collection.corruption())?;
                next = cursor_of(hash(member));
                break;
            }
            has_room = self.push(&mut page, element);
        }

        Ok((page, (next != 0).then(|| format!("s{next:x}-{tree_tag:x}"))))
    }

    /// Adds an element to a page, and returns whether the page has room for another one.
    fn push(&self, page: &mut PageContents, mut element: Element) -> bool {
        let has_elements = page.json.len() > "[".len();
        if has_elements {
            page.json.push(b',');
        }
        page.end += 1;
        page.last_key = element.sort_key;

        // A field's deadline is part of its sort key, so clearing the sort key hides the deadline.
        if self.omits_deadlines {
            element.sort_key = 0;
        }
        if element.payload.len() > ELEMENTS_PAGE_BYTES_MAX / 4 {
            page.large_element = Some(Box::new(element));
            return false;
        }

        element.write_json(self.collection.kind, &mut page.json);
        page.json.len() < ELEMENTS_PAGE_BYTES_MAX
    }

    /// An inline set or hash is returned whole. Its head does not store the insertion counters, so
    /// removing a member would shift the position of a cursor.
    fn is_read_whole(&self) -> bool {
        has_counters(self.collection.kind) && self.collection.paged_bytes().is_none()
    }

    /// Returns the position that a cursor with a sort key points to.
    fn position_of(
        &self,
        view: &mut TransactionView,
        sort_key: u128,
        skipped: u64,
    ) -> Result<u64, ViewError> {
        if self.is_read_whole() {
            return Ok(0);
        }
        if self.collection.kind == CollectionKind::List {
            return Ok(skipped.min(self.collection.len()));
        }

        let first = self.position_before(view, sort_key)?;
        let end = self.position_after(view, sort_key)?;
        // If `skipped` is a tree's tag, at most one element has the sort key. The limit `end` then
        // makes the page start directly after that element, however large the tag is.
        Ok(first.saturating_add(skipped).min(end))
    }

    /// Converts elements to JSON from a position on, until the limit or a full page stops it.
    fn read(
        &self,
        view: &mut TransactionView,
        start: u64,
        limit: usize,
    ) -> Result<PageContents, ViewError> {
        let length = self.collection.len();
        let limit = if self.is_read_whole() { ELEMENTS_MAX } else { limit.clamp(1, ELEMENTS_MAX) };
        let end = length.min(start.saturating_add(limit as u64));
        let ranks = if self.reverse {
            self.mirror(view, end)?..self.mirror(view, start)?
        } else {
            start..end
        };

        let mut page = PageContents::starting_at(start);
        self.collection.visit(view, ranks, self.reverse, |_, element| {
            Ok::<_, ViewError>(self.push(&mut page, element))
        })?;
        Ok(page)
    }

    /// Returns the cursor that follows a page, in the form of the cursor at which the page started.
    fn next_cursor(
        &self,
        view: &mut TransactionView,
        previous: ElementCursor,
        page: &PageContents,
    ) -> Result<Option<String>, ViewError> {
        let PageContents { end, last_key, .. } = *page;
        if end >= self.collection.len() {
            return Ok(None);
        }
        if let ElementCursor::Position(_) = previous {
            return Ok(Some(format!("@{end}")));
        }

        let skipped = match self.tree_tag {
            Some(tag) => tag,
            None if self.collection.kind == CollectionKind::List => end,
            None => end.saturating_sub(self.position_before(view, last_key)?),
        };
        Ok(Some(format!("{}{last_key:x}-{skipped:x}", cursor_prefix(self.reverse))))
    }

    /// Returns the position at which the elements with a sort key start.
    fn position_before(
        &self,
        view: &mut TransactionView,
        sort_key: u128,
    ) -> Result<u64, ViewError> {
        if !self.reverse {
            return self.collection.rank_of(view, sort_key);
        }
        let rank = self.collection.rank_after(view, sort_key)?;
        self.mirror(view, rank)
    }

    /// Returns the position at which the elements with a sort key end.
    fn position_after(&self, view: &mut TransactionView, sort_key: u128) -> Result<u64, ViewError> {
        if !self.reverse {
            return self.collection.rank_after(view, sort_key);
        }
        let rank = self.collection.rank_of(view, sort_key)?;
        self.mirror(view, rank)
    }

    /// Converts a boundary between elements from a rank to a reverse position, or back.
    fn mirror(&self, view: &TransactionView, boundary: u64) -> Result<u64, ViewError> {
        let mirrored = self.collection.len().checked_sub(boundary);
        mirrored.ok_or_else(|| view.inconsistent_parts(&self.collection.key))
    }
}

/// Returns whether the sort keys are insertion counters.
const fn has_counters(kind: CollectionKind) -> bool {
    matches!(kind, CollectionKind::Set | CollectionKind::Hash)
}

const fn cursor_prefix(reverse: bool) -> &'static str {
    if reverse { "r" } else { "" }
}

/// Returns the revision of a head that the view has read.
fn stored_revision(view: &TransactionView, key: &Key) -> Result<u64, ViewError> {
    let head = view.stored_entry(key).ok_or_else(|| view.inconsistent_parts(key))?;
    Ok(head.header.revision.0)
}
