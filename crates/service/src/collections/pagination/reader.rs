//! Reads the elements of one page from a cursor on, and builds the cursor of the next page.
//! `cursor.rs` describes the forms of cursors.

use kvstore_structures::{
    Collection, END_OF_SCAN, START_OF_SCAN, TransactionView, ViewError, cursor_of, part_keys::hash,
};
use kvstore_types::{CollectionKind, limits::ELEMENTS_MAX};

use super::{
    contents::PageContents,
    cursor::{ElementCursor, cursor_prefix},
    positions::Positions,
    request::ElementsQuery,
};

pub(super) struct PageReader<'a> {
    collection: &'a Collection,
    query: &'a ElementsQuery,
    positions: Positions<'a>,
    /// The number that identifies the tree in a cursor, if this is a paged set or hash.
    tree_tag: Option<u64>,
}

/// A page, and the cursor that follows it.
type PageAndCursor = (PageContents, Option<String>);

impl<'a> PageReader<'a> {
    pub(super) fn new(collection: &'a Collection, query: &'a ElementsQuery) -> Self {
        // The tag is a hash of the tree's ID. A cursor has it in place of a count, so `| 2` makes it
        // differ from the counts 0 and 1.
        let tree_tag = match collection.elements().paged_head() {
            Some(head) if has_counters(collection.elements().kind()) => {
                Some(hash(head.tree.as_str().as_bytes()) as u64 | 2)
            }
            _ => None,
        };
        let positions = Positions { collection, reverse: query.reverse };
        Self { collection, query, positions, tree_tag }
    }

    pub(super) fn is_for_another_tree(&self, cursor: ElementCursor) -> bool {
        match cursor {
            ElementCursor::Start | ElementCursor::Position(_) => false,
            // Fields may have moved since the hash got its first field TTL.
            ElementCursor::SortKey { .. } if self.collection.uses_field_ttls() => true,
            ElementCursor::SortKey { skipped, .. } => {
                // In the cursor of a set or hash, a count above 1 is the tag of a tree.
                let has_tag = has_counters(self.collection.elements().kind()) && skipped > 1;
                has_tag && self.tree_tag != Some(skipped)
            }
            ElementCursor::Scan { tree_tag, .. } => self.tree_tag != Some(tree_tag),
        }
    }

    pub(super) fn read_from(
        &self,
        view: &mut TransactionView,
        cursor: ElementCursor,
    ) -> Result<PageAndCursor, ViewError> {
        match cursor {
            ElementCursor::Start => self.read_first_page(view),
            ElementCursor::Scan { cursor, .. } => self.read_by_scan(view, cursor),
            ElementCursor::Position(position) => {
                self.read_by_position(view, position.min(self.collection.len()))
            }
            ElementCursor::SortKey { sort_key, skipped } => {
                let start = self.position_of(view, sort_key, skipped)?;
                self.read_by_sort_key(view, start)
            }
        }
    }

    /// Chooses the form of cursor that the later pages use.
    fn read_first_page(&self, view: &mut TransactionView) -> Result<PageAndCursor, ViewError> {
        let fields_may_move = self.collection.uses_field_ttls() && !self.is_read_whole();
        if !fields_may_move {
            return self.read_by_sort_key(view, 0);
        }

        // A scan has only one direction, so a reverse read continues by position.
        if self.query.reverse {
            return self.read_by_position(view, 0);
        }
        self.read_by_scan(view, START_OF_SCAN)
    }

    /// Reads from a position on, and continues with a cursor of the form `@N`.
    fn read_by_position(
        &self,
        view: &mut TransactionView,
        start: u64,
    ) -> Result<PageAndCursor, ViewError> {
        let page = self.read_elements(view, start)?;
        let end = start + page.element_count;
        if end >= self.collection.len() {
            return Ok((page, None));
        }
        Ok((page, Some(format!("@{end}"))))
    }

    /// Reads from a position on, and continues with a cursor of the form `KEY-COUNT` or `KEY-TAG`.
    fn read_by_sort_key(
        &self,
        view: &mut TransactionView,
        start: u64,
    ) -> Result<PageAndCursor, ViewError> {
        let page = self.read_elements(view, start)?;
        let end = start + page.element_count;
        if end >= self.collection.len() {
            return Ok((page, None));
        }

        let sort_key = page.last_sort_key;
        let skipped = match self.tree_tag {
            Some(tag) => tag,
            None if self.collection.elements().kind() == CollectionKind::List => end,
            None => end.saturating_sub(self.positions.start_of(view, sort_key)?),
        };
        let prefix = cursor_prefix(self.query.reverse);
        Ok((page, Some(format!("{prefix}{sort_key:x}-{skipped:x}"))))
    }

    /// Reads a paged hash in the order of a scan, and continues with a cursor of the form
    /// `sCURSOR-TAG`.
    fn read_by_scan(
        &self,
        view: &mut TransactionView,
        cursor: u64,
    ) -> Result<PageAndCursor, ViewError> {
        let fields = self.collection.elements();
        let (Some(head), Some(tree_tag)) = (fields.paged_head(), self.tree_tag) else {
            return Err(fields.inconsistency(view));
        };
        let (elements, mut next) =
            fields.paged(view, *head).scan(cursor, self.query.limit.max(1))?;

        let mut page = PageContents::new(self.collection, self.query, view.now());
        for element in elements {
            if !page.has_room() {
                // The next page starts at the first element that did not fit.
                let member = element.member(fields.kind()).ok_or_else(|| fields.corruption())?;
                next = cursor_of(hash(member));
                break;
            }
            page.push(element);
        }

        if next == END_OF_SCAN {
            return Ok((page, None));
        }
        Ok((page, Some(format!("s{next:x}-{tree_tag:x}"))))
    }

    /// Converts elements to JSON from a position on, until the limit or a full page stops it.
    fn read_elements(
        &self,
        view: &mut TransactionView,
        start: u64,
    ) -> Result<PageContents, ViewError> {
        let limit = if self.is_read_whole() {
            ELEMENTS_MAX
        } else {
            self.query.limit.clamp(1, ELEMENTS_MAX)
        };
        let end = self.collection.len().min(start.saturating_add(limit as u64));
        let ranks = self.positions.to_ranks(view, start..end)?;

        let mut page = PageContents::new(self.collection, self.query, view.now());
        self.collection.visit(view, ranks, self.query.reverse, |_, element| {
            page.push(element);
            Ok::<_, ViewError>(page.has_room())
        })?;
        Ok(page)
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
        if self.collection.elements().kind() == CollectionKind::List {
            return Ok(skipped.min(self.collection.len()));
        }

        let first = self.positions.start_of(view, sort_key)?;
        let end = self.positions.end_of(view, sort_key)?;
        // If `skipped` is a tree's tag, at most one element has the sort key. The limit `end` then
        // makes the page start directly after that element, however large the tag is.
        Ok(first.saturating_add(skipped).min(end))
    }

    /// An inline set or hash is returned whole. It does not store its insertion counters, so
    /// removing a member would shift the position of a cursor.
    fn is_read_whole(&self) -> bool {
        has_counters(self.collection.elements().kind()) && self.collection.paged_bytes().is_none()
    }
}

/// Returns whether the sort keys are insertion counters.
const fn has_counters(kind: CollectionKind) -> bool {
    matches!(kind, CollectionKind::Set | CollectionKind::Hash)
}
