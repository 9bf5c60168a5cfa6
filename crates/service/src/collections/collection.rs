//! Defines `Collection`, which gives a transaction access to the elements of a collection by rank,
//! whether they are inline or paged.
//!
//! The value under a collection's key is its *head*. An *inline* collection has its elements in the
//! head, while the head of a *paged* one names a tree. A *rank* is a position, counted from 0.
//!
//! Elements are ordered by their *sort key*, which is a score in a sorted set, an ID in a stream,
//! and an insertion counter in a set or hash. A list has no sort keys. A hash's field with a TTL
//! has its deadline in the sort key, and a hidden *reminder* entry schedules the field's removal.
//!
//! A tree is stored in hidden entries called *parts*. Its *owner record* holds the key of the head,
//! so that the garbage collector can find and delete a tree that no head names anymore.

use std::ops::Range;

use bytes::Bytes;
use kvstore_storage::{RejectionReason, StoreError};
use kvstore_types::{CollectionKind, Key, Projection, Ttl, limits::TRANSACTION_ITEMS_MAX};

use super::{
    element::{Element, has_members},
    head::{CollectionHead, HeadBody, PagedHead, is_paged_head},
    paged::{LeafCell, PagedElements},
    part_keys::{TreeId, hash},
    reminder_state::ReminderState,
    reminders::write_reminder,
};
use crate::{
    Permission, ServiceError, TransactionValue, TransactionView, ViewError,
    limits::{INLINE_ELEMENTS_MAX, INLINE_HEAD_BYTES_MAX},
};

/// A collection that a transaction has opened. A missing key is an empty collection.
///
/// Changes must be completed with [`Self::save`]. If any step fails, the caller must roll back the
/// view to a savepoint from before the first change. Ranges of ranks must be within the length.
#[derive(Debug)]
pub struct Collection {
    pub(super) key: Key,
    pub(super) kind: CollectionKind,
    pub(super) head: CollectionHead,
    pub(super) ttl: Option<Ttl>,
    pub(super) exists: bool,
    pub(super) is_changed: bool,
}

impl Collection {
    /// Opens a collection for reading.
    ///
    /// # Errors
    /// Fails with [`ViewError::WrongType`] if the key holds anything else.
    pub fn open(
        view: &mut TransactionView,
        key: Key,
        kind: CollectionKind,
    ) -> Result<Self, ViewError> {
        let Some(value) = view.get(&key, Projection::Full)? else {
            return Ok(Self::empty(key, kind, None));
        };
        if CollectionKind::of(value.media_type.as_ref()) != Some(kind) {
            return Err(ViewError::WrongType);
        }

        // Decoding a head includes finding where each inline element is. `split_heads` has that
        // result if an earlier command of the transaction has decoded the same head.
        let known = view.parts.split_heads.get(&value.bytes);
        let reused =
            known.and_then(|elements| CollectionHead::split(kind, &value.bytes, Some(elements)));
        let head = match reused {
            Some(head) => head,
            None => decode_head(view, &key, kind, &value.bytes)?,
        };
        Ok(Self { key, kind, head, ttl: value.ttl, exists: true, is_changed: false })
    }

    /// Opens a collection for a command that needs the write permission even if it changes nothing.
    ///
    /// # Errors
    /// See [`Self::open`].
    pub fn open_for_write(
        view: &mut TransactionView,
        key: Key,
        kind: CollectionKind,
    ) -> Result<Self, ViewError> {
        view.caller().check_key(Permission::Write, &key)?;
        let collection = Self::open(view, key, kind)?;

        // The key ends with its last field, so a new field must not inherit the key's TTL.
        if collection.has_only_expired_fields(view)? {
            view.delete(&collection.key)?;
            return Ok(Self::empty_with_field_ttls(collection.key, None));
        }
        Ok(collection)
    }

    /// Starts a collection that replaces the key's value when it is saved.
    #[must_use]
    pub const fn empty(key: Key, kind: CollectionKind, ttl: Option<Ttl>) -> Self {
        Self { key, kind, head: CollectionHead::EMPTY, ttl, exists: false, is_changed: false }
    }

    /// Returns the kind of a paged collection if `value` is its head.
    #[must_use]
    pub fn paged_kind(value: &TransactionValue) -> Option<CollectionKind> {
        let kind = CollectionKind::of(value.media_type.as_ref())?;
        is_paged_head(value.media_type.as_ref(), &value.bytes).then_some(kind)
    }

    /// Returns the kind of a collection if hidden entries refer to its key. Such a value can only
    /// get another key through [`Self::transfer_to`] or [`Self::copy_to`].
    #[must_use]
    pub fn kind_bound_to_key(value: &TransactionValue) -> Option<CollectionKind> {
        match CollectionKind::of(value.media_type.as_ref())? {
            CollectionKind::Hash => Some(CollectionKind::Hash),
            _ => Self::paged_kind(value),
        }
    }

    /// Returns the number of elements. For a hash, this includes the expired fields.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.head.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether the key existed when the collection was opened.
    #[must_use]
    pub const fn exists(&self) -> bool {
        self.exists
    }

    /// Returns the total size of the elements of a paged collection, or `None` if it is inline.
    #[must_use]
    pub fn paged_bytes(&self) -> Option<u64> {
        self.head.paged().map(|paged| paged.bytes)
    }

    /// Returns the highest ID that a stream has ever had.
    #[must_use]
    pub const fn last_id(&self) -> u128 {
        self.head.last_key
    }

    /// Sets the last ID of a stream, which must not be less than the ID of any entry.
    pub const fn set_last_id(&mut self, id: u128) {
        self.head.last_key = id;
        self.is_changed = true;
    }

    /// Returns the ID for a new entry of a stream, or `None` if all IDs are used up.
    #[must_use]
    pub fn next_id(&self, view: &TransactionView) -> Option<u128> {
        // An ID has the milliseconds in its upper 64 bits and a sequence number in the lower 64.
        let now_millis = view.now().as_micros().unsigned_abs() / 1_000;
        let first_id_of_now = u128::from(now_millis) << 64;
        Some(self.head.last_key.checked_add(1)?.max(first_id_of_now))
    }

    /// Passes the elements in a range of ranks to `visit`, until it returns `false`.
    ///
    /// # Errors
    /// Returns the error of `visit`, or see [`ViewError`].
    pub fn visit<E: From<ViewError>>(
        &self,
        view: &mut TransactionView,
        mut range: Range<u64>,
        reverse: bool,
        mut visit: impl FnMut(&mut TransactionView, Element) -> Result<bool, E>,
    ) -> Result<(), E> {
        let elements = match &self.head.body {
            HeadBody::Inline(elements) => elements,
            HeadBody::Paged(head) => return self.paged(view, *head).visit(range, reverse, visit),
        };

        while let Some(rank) = next_rank(&mut range, reverse) {
            let element =
                elements.get(self.kind, rank as usize).ok_or_else(|| self.corruption())?;
            if !visit(view, element)? {
                break;
            }
        }
        Ok(())
    }

    /// A faster [`Self::visit`] for the small payloads of a paged collection. Returns `false` if
    /// the collection is inline or a payload is stored outside its page. In the second case,
    /// `visit` may already have received other payloads of the range.
    pub fn visit_small(
        &self,
        view: &mut TransactionView,
        range: Range<u64>,
        visit: impl FnMut(&[u8]),
    ) -> Result<bool, ViewError> {
        let Some(head) = self.head.paged() else { return Ok(false) };
        self.paged(view, *head).visit_in_page(range, visit)
    }

    /// Returns the element with this rank.
    pub fn get(&self, view: &mut TransactionView, rank: u64) -> Result<Element, ViewError> {
        let mut found = None;
        let reverse = false;
        self.visit(view, rank..rank + 1, reverse, |_, element| {
            found = Some(element);
            Ok::<_, ViewError>(false)
        })?;
        found.ok_or_else(|| view.inconsistent_parts(&self.key))
    }

    /// Passes the rank of each list element that equals `payload` to `found`, until it returns
    /// `false`. An element that is stored outside its page (an overflow value) is compared by its
    /// hash, without being read.
    ///
    /// # Errors
    /// Returns the error of `found`, or see [`ViewError`].
    pub fn find<E: From<ViewError>>(
        &self,
        view: &mut TransactionView,
        (mut range, reverse): (Range<u64>, bool),
        payload: &[u8],
        mut found: impl FnMut(u64) -> Result<bool, E>,
    ) -> Result<(), E> {
        // `report` is called once for each element in order, so it can track the element's rank.
        let mut ranks = range.clone();
        let mut report = |is_match: bool| match next_rank(&mut ranks, reverse) {
            Some(rank) if is_match => found(rank),
            _ => Ok(true),
        };

        let Some(head) = self.head.paged() else {
            return self
                .visit(view, range, reverse, |_, element| report(element.payload == payload));
        };

        let mut paged = self.paged(view, *head);
        let payload_hash = hash(payload);
        while !range.is_empty() {
            for cell in paged.next_cells(&mut range, reverse)? {
                let is_match = match cell {
                    LeafCell::InPage(element) => element.payload == payload,
                    LeafCell::Overflow { member_hash, .. } => member_hash == payload_hash,
                };
                if !report(is_match)? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Returns the number of elements whose sort key is less than `sort_key`.
    pub fn rank_of(&self, view: &mut TransactionView, sort_key: u128) -> Result<u64, ViewError> {
        match &self.head.body {
            HeadBody::Inline(elements) => {
                Ok(elements.rank_of(self.kind, sort_key).ok_or_else(|| self.corruption())? as u64)
            }
            HeadBody::Paged(head) => Ok(self.paged(view, *head).seek(sort_key)?.0),
        }
    }

    /// Returns the number of elements whose sort key is not greater than `sort_key`.
    pub fn rank_after(&self, view: &mut TransactionView, sort_key: u128) -> Result<u64, ViewError> {
        sort_key.checked_add(1).map_or(Ok(self.len()), |next| self.rank_of(view, next))
    }

    /// Inserts an element, except into a hash. The caller must keep sort keys in order and members
    /// distinct.
    pub fn insert(
        &mut self,
        view: &mut TransactionView,
        rank: u64,
        element: Element,
    ) -> Result<(), ViewError> {
        self.splice(view, rank..rank, element)
    }

    /// Replaces a range of ranks with one element.
    pub fn splice(
        &mut self,
        view: &mut TransactionView,
        range: Range<u64>,
        element: Element,
    ) -> Result<(), ViewError> {
        self.check_size(view, &element)?;

        // The sort key of a sorted set is a score, and not an ID or a counter that must keep
        // growing.
        if self.kind != CollectionKind::SortedSet {
            self.head.last_key = self.head.last_key.max(element.sort_key);
        }
        if let Some(groups) = &mut self.head.groups {
            groups.counters.entries_added = groups.counters.entries_added.saturating_add(1);
        }

        if self.needs_tree_for(&range, &element) {
            self.make_paged(view)?;
        }
        self.edit(view, range, Some(element))
    }

    /// Removes a range of ranks.
    pub fn remove(
        &mut self,
        view: &mut TransactionView,
        range: Range<u64>,
    ) -> Result<(), ViewError> {
        if range.is_empty() {
            return Ok(());
        }

        // If few elements remain, copying them to a new tree is cheaper than removing the others.
        let was_copied = self.try_keep_only(view, &[0..range.start, range.end..self.len()])?;
        if was_copied {
            return Ok(());
        }

        // Each member has an index entry to delete, so this removal could never be committed.
        if has_members(self.kind) && range.end - range.start > TRANSACTION_ITEMS_MAX as u64 {
            return Err(ViewError::TooManyKeys);
        }
        match self.head.paged() {
            Some(head) if range == (0..head.length) => self.clear_paged(view, *head),
            _ => self.edit(view, range, None),
        }
    }

    /// Makes the key `to` the owner of the trees, and gives it the reminder of a hash. The caller
    /// must store the same head under that key.
    pub fn transfer_to(&self, view: &mut TransactionView, to: &Key) -> Result<(), ViewError> {
        if let ReminderState::Written(time) = self.head.reminder {
            write_reminder(view, to, time)?;
        }
        self.head.trees().try_for_each(|tree| set_owner(view, tree, to))
    }

    pub(super) fn paged<'a>(
        &'a self,
        view: &'a mut TransactionView,
        head: PagedHead,
    ) -> PagedElements<'a> {
        // `leaves_max` is the read-ahead of a scan, which starts at its minimum and then grows.
        PagedElements { view, key: &self.key, kind: self.kind, head, leaves_max: 0 }
    }

    /// Applies the limit on the size of a value to each string of an element.
    #[inline]
    pub(super) fn check_size(
        &self,
        view: &TransactionView,
        element: &Element,
    ) -> Result<(), ServiceError> {
        match self.kind {
            CollectionKind::Hash | CollectionKind::Stream => {
                element.fields().try_for_each(|field| view.check_value_size(field.len()))
            }
            _ => view.check_value_size(element.payload.len()),
        }
    }

    /// Returns whether the collection must be paged before `element` replaces a range. Other
    /// collections that outgrow their head become paged when they are saved.
    #[inline]
    pub(super) fn needs_tree_for(&self, range: &Range<u64>, element: &Element) -> bool {
        // Only an insertion counts the existing elements, because a replacement also frees space.
        let inline_bytes = match &self.head.body {
            HeadBody::Inline(elements) if range.is_empty() => elements.text().len(),
            _ => 0,
        };

        // A small hash without field TTLs is a JSON object, so it has no inline form.
        let has_no_inline_form = self.kind == CollectionKind::Hash && !self.uses_field_ttls();
        has_no_inline_form
            || self.len() >= INLINE_ELEMENTS_MAX as u64
            || inline_bytes + element.payload.len() > INLINE_HEAD_BYTES_MAX
    }

    /// Removes all elements of a paged collection.
    fn clear_paged(
        &mut self,
        view: &mut TransactionView,
        head: PagedHead,
    ) -> Result<(), ViewError> {
        // A small tree is deleted now, while a large tree is left to the garbage collector.
        if head.length <= INLINE_ELEMENTS_MAX as u64 {
            self.edit(view, 0..head.length, None)?;

            // A stream with consumer groups is always paged, so it keeps its empty tree.
            if self.head.groups.is_some() {
                return Ok(());
            }
            view.write_part(&head.tree.owner_key(), None, None)?;
        }

        self.head.body = CollectionHead::EMPTY.body;
        self.is_changed = true;
        Ok(())
    }

    /// Removes a range of ranks and inserts `element` there, without the checks and the bookkeeping
    /// of [`Self::splice`] and [`Self::remove`].
    pub(super) fn edit(
        &mut self,
        view: &mut TransactionView,
        range: Range<u64>,
        element: Option<Element>,
    ) -> Result<(), ViewError> {
        if range.start > range.end || range.end > self.len() {
            return Err(view.inconsistent_parts(&self.key));
        }

        self.is_changed = true;
        match &mut self.head.body {
            HeadBody::Inline(elements) => {
                let range = range.start as usize..range.end as usize;
                let spliced = elements.splice(self.kind, range, element.as_ref());
                spliced.ok_or_else(|| self.corruption())?;
            }
            HeadBody::Paged(head) => {
                let key = &self.key;
                let mut paged =
                    PagedElements { view, key, kind: self.kind, head: *head, leaves_max: 0 };
                paged.splice(range, element)?;
                *head = paged.head;
            }
        }
        Ok(())
    }

    /// Moves inline elements into a new tree.
    pub(super) fn make_paged(&mut self, view: &mut TransactionView) -> Result<(), ViewError> {
        let HeadBody::Inline(elements) = &mut self.head.body else { return Ok(()) };
        let elements = std::mem::take(elements);

        let tree = new_tree(view, &self.key)?;
        self.head.body = HeadBody::Paged(PagedHead { tree, length: 0, bytes: 0, last_part: 0 });
        view.parts.new_trees.insert(tree);

        for index in 0..elements.len() {
            let element = elements.get(self.kind, index).ok_or_else(|| self.corruption())?;
            if self.kind == CollectionKind::Hash {
                let deadline = element.deadline();
                self.insert_field(view, element, deadline)?;
            } else {
                self.edit(view, self.len()..self.len(), Some(element))?;
            }
        }
        Ok(())
    }

    pub(super) fn corruption(&self) -> ViewError {
        let problem = format!("the head of {:?} has an invalid element", self.key);
        ServiceError::from(StoreError::Corrupt(problem)).into()
    }
}

pub(super) fn new_tree(view: &mut TransactionView, owner: &Key) -> Result<TreeId, ViewError> {
    let tree = TreeId::random()
        .map_err(|error| ServiceError::from(RejectionReason::StoreFailed.caused_by(error)))?;
    set_owner(view, tree, owner)?;
    Ok(tree)
}

/// Decodes a head. A transaction remembers where the elements are, for its later commands.
#[inline]
fn decode_head(
    view: &mut TransactionView,
    key: &Key,
    kind: CollectionKind,
    bytes: &Bytes,
) -> Result<CollectionHead, ViewError> {
    let head = CollectionHead::decode(kind, bytes).map_err(|problem| {
        ServiceError::from(StoreError::Corrupt(format!("the head of {key:?}: {problem}")))
    })?;

    if view.is_transaction() {
        view.parts.split_heads.insert(bytes, &head);
    }
    Ok(head)
}

/// Removes the rank that a scan in this direction visits next.
#[inline]
fn next_rank(ranks: &mut Range<u64>, reverse: bool) -> Option<u64> {
    if reverse { ranks.next_back() } else { ranks.next() }
}

fn set_owner(view: &mut TransactionView, tree: TreeId, key: &Key) -> Result<(), ViewError> {
    view.write_part(&tree.owner_key(), Some(Bytes::copy_from_slice(key.as_bytes())), None)
}
