//! Defines `RankedElements`, which reads and edits the elements of an open collection, whether they
//! are inline or paged. No other type changes the body of an open collection's head.

use std::ops::Range;

use kvstore_storage::StoreError;
use kvstore_types::{CollectionKind, Key};

use super::{
    owner_records::new_tree,
    paged::{PagedElements, leaf_cell::LeafCell},
    tree::Direction,
};
use crate::{
    ServiceError, TransactionView, ViewError,
    formats::{
        element::Element,
        head::{HeadBody, PagedHead},
        inline::InlineElements,
    },
};

/// The elements of an open collection, in the order of their ranks.
///
/// This type has no rules for particular kinds of collections. Its callers keep the sort keys in
/// order and the members distinct, and decide when the elements move to a tree.
#[derive(Debug)]
pub struct RankedElements {
    key: Key,
    kind: CollectionKind,
    body: HeadBody,
    /// The current value of [`CollectionHead::last_key`](crate::formats::head::CollectionHead::last_key).
    last_key: u128,
    is_changed: bool,
}

impl RankedElements {
    pub(super) const fn new(
        key: Key,
        kind: CollectionKind,
        body: HeadBody,
        last_key: u128,
    ) -> Self {
        Self { key, kind, body, last_key, is_changed: false }
    }

    pub(super) fn into_key_and_body(self) -> (Key, HeadBody) {
        (self.key, self.body)
    }

    pub const fn key(&self) -> &Key {
        &self.key
    }

    pub const fn kind(&self) -> CollectionKind {
        self.kind
    }

    pub const fn body(&self) -> &HeadBody {
        &self.body
    }

    pub(super) const fn last_key(&self) -> u128 {
        self.last_key
    }

    pub(super) const fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub(super) fn len(&self) -> u64 {
        self.body.len()
    }

    /// Returns `None` if the elements are inline.
    pub const fn paged_head(&self) -> Option<&PagedHead> {
        self.body.paged()
    }

    /// Opens the tree for reading. `head` is the result of [`Self::paged_head`].
    pub const fn paged<'a>(
        &'a self,
        view: &'a mut TransactionView,
        head: PagedHead,
    ) -> PagedElements<'a> {
        PagedElements::new(view, &self.key, self.kind, head)
    }

    /// Returns the error for an inline element that cannot be decoded.
    pub fn corruption(&self) -> ViewError {
        let problem = format!("the head of {:?} has an invalid element", self.key);
        ServiceError::from(StoreError::Corrupt(problem)).into()
    }

    /// Returns the error for a head and parts that do not fit together.
    pub fn inconsistency(&self, view: &TransactionView) -> ViewError {
        view.inconsistent_parts(&self.key)
    }

    /// Passes all elements to `visit` in rank order, until it returns `false`.
    pub(super) fn visit_all(
        &self,
        view: &mut TransactionView,
        mut visit: impl FnMut(Element) -> bool,
    ) -> Result<(), ViewError> {
        self.visit_range(view, 0..self.len(), Direction::Forward, |_, element| Ok(visit(element)))
    }

    /// Returns the element with this rank.
    pub(super) fn get(&self, view: &mut TransactionView, rank: u64) -> Result<Element, ViewError> {
        let mut found = None;
        self.visit_range(view, rank..rank + 1, Direction::Forward, |_, element| {
            found = Some(element);
            Ok::<_, ViewError>(false)
        })?;
        found.ok_or_else(|| self.inconsistency(view))
    }

    /// Passes the elements in a range of ranks to `visit`, until it returns `false`.
    pub(super) fn visit_range<E: From<ViewError>>(
        &self,
        view: &mut TransactionView,
        mut range: Range<u64>,
        direction: Direction,
        mut visit: impl FnMut(&mut TransactionView, Element) -> Result<bool, E>,
    ) -> Result<(), E> {
        let elements = match &self.body {
            HeadBody::Inline(elements) => elements,
            HeadBody::Paged(head) => return self.paged(view, *head).visit(range, direction, visit),
        };

        while let Some(rank) = next_rank(&mut range, direction) {
            let element =
                elements.get(self.kind, rank as usize).ok_or_else(|| self.corruption())?;
            if !visit(view, element)? {
                break;
            }
        }
        Ok(())
    }

    /// Returns the number of elements whose sort key is less than `sort_key`.
    pub(super) fn rank_of(
        &self,
        view: &mut TransactionView,
        sort_key: u128,
    ) -> Result<u64, ViewError> {
        match &self.body {
            HeadBody::Inline(elements) => {
                Ok(elements.rank_of(self.kind, sort_key).ok_or_else(|| self.corruption())? as u64)
            }
            HeadBody::Paged(head) => Ok(self.paged(view, *head).seek(sort_key)?.0),
        }
    }

    /// Returns the sort key of a member, or `None` if it is not in the collection.
    pub(super) fn sort_key_of(
        &self,
        view: &mut TransactionView,
        member: &[u8],
    ) -> Result<Option<u128>, ViewError> {
        match &self.body {
            HeadBody::Inline(elements) => {
                let Some(rank) = elements.position(self.kind, member) else { return Ok(None) };
                if self.kind == CollectionKind::Hash {
                    let sort_key =
                        elements.sort_key_of_field(rank).ok_or_else(|| self.corruption())?;
                    return Ok(Some(sort_key));
                }
                Ok(Some(self.get(view, rank as u64)?.sort_key))
            }
            HeadBody::Paged(head) => self.paged(view, *head).sort_key_of(member),
        }
    }

    /// Returns the cell with this rank, without reading its overflow value.
    pub(super) fn cell_at(
        &self,
        view: &mut TransactionView,
        rank: u64,
    ) -> Result<LeafCell, ViewError> {
        let Some(head) = self.paged_head() else {
            return Ok(LeafCell::InPage(self.get(view, rank)?));
        };

        self.paged(view, *head).cell_at(rank)
    }

    /// Removes a range of ranks and inserts `element` there.
    pub(super) fn edit(
        &mut self,
        view: &mut TransactionView,
        range: Range<u64>,
        element: Option<Element>,
    ) -> Result<(), ViewError> {
        if range.start > range.end || range.end > self.len() {
            return Err(self.inconsistency(view));
        }

        self.is_changed = true;
        match &mut self.body {
            HeadBody::Inline(elements) => {
                let range = range.start as usize..range.end as usize;
                let spliced = elements.splice(self.kind, range, element.as_ref());
                spliced.ok_or_else(|| self.corruption())?;
            }
            HeadBody::Paged(head) => {
                let mut paged = PagedElements::new(view, &self.key, self.kind, *head);
                paged.splice(range, element)?;
                *head = paged.head();
            }
        }
        Ok(())
    }

    /// Changes the tree of a paged collection with `edit`, and keeps the tree's new head.
    #[inline]
    pub(super) fn edit_tree<T>(
        &mut self,
        view: &mut TransactionView,
        edit: impl FnOnce(&mut PagedElements<'_>) -> Result<T, ViewError>,
    ) -> Result<T, ViewError> {
        let HeadBody::Paged(head) = &mut self.body else { return Err(self.inconsistency(view)) };

        let mut paged = PagedElements::new(view, &self.key, self.kind, *head);
        let result = edit(&mut paged)?;

        *head = paged.head();
        self.is_changed = true;
        Ok(result)
    }

    /// Replaces inline elements with an empty tree, and returns them so that the caller inserts them
    /// again. Returns `None` if the elements are already paged.
    pub(super) fn start_tree(
        &mut self,
        view: &mut TransactionView,
    ) -> Result<Option<InlineElements>, ViewError> {
        let HeadBody::Inline(elements) = &mut self.body else { return Ok(None) };
        let elements = std::mem::take(elements);

        let tree = new_tree(view, &self.key)?;
        self.body = HeadBody::Paged(PagedHead { tree, length: 0, bytes: 0, last_part: 0 });
        view.add_new_tree(tree);
        Ok(Some(elements))
    }

    /// Replaces all elements. Any parts that remain of the old ones are left to the garbage
    /// collector.
    pub(super) fn replace_body(&mut self, body: HeadBody) {
        self.body = body;
        self.is_changed = true;
    }

    /// Records that a sort key has been assigned, so that it is not assigned again.
    pub(super) fn raise_last_key(&mut self, sort_key: u128) {
        self.last_key = self.last_key.max(sort_key);
    }

    pub(super) const fn set_last_key(&mut self, sort_key: u128) {
        self.last_key = sort_key;
        self.is_changed = true;
    }
}

/// Removes the rank that a scan in this direction visits next.
#[inline]
pub(super) fn next_rank(ranks: &mut Range<u64>, direction: Direction) -> Option<u64> {
    match direction {
        Direction::Forward => ranks.next(),
        Direction::Reverse => ranks.next_back(),
    }
}
