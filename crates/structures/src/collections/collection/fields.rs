//! Reads and writes the fields of a hash that is not stored as a JSON object, because it is large
//! or has field TTLs. Every operation on a field treats an expired one as missing.
//! [`field_ttls`](crate::collections::field_ttls) follows a field from its TTL to its deletion.

use std::ops::Range;

use bytes::Bytes;
use kvstore_types::{CollectionKind, Key, Projection, Timestamp};

use super::Collection;
use crate::{
    TransactionView, ViewError,
    collections::{
        field_ttls::{FieldExpiry, FieldTtl, expiry::ExpiryLookup, placement::FieldPlacement},
        tree::ROOT_PAGE,
    },
    formats::{
        element::{
            Element,
            deadline::{FIRST_EXPIRING_KEY, FieldDeadline},
            write_json_string,
        },
        head::{HeadBody, PagedHead},
    },
    hidden::part_keys::hash,
};

/// The sort key of an element that has not been placed yet. It contains no deadline.
const UNASSIGNED_SORT_KEY: u128 = 0;

impl Collection {
    /// Returns the value of a field.
    pub fn field(
        &self,
        view: &mut TransactionView,
        field: &[u8],
    ) -> Result<Option<Bytes>, ViewError> {
        let Some(element) = self.field_element(view, field)? else { return Ok(None) };
        match element.field_and_value() {
            Some((stored, value)) if stored == field => Ok(Some(element.payload.slice_ref(value))),
            _ => Err(self.elements.inconsistency(view)),
        }
    }

    /// Sets a field, and returns whether it is new.
    pub fn set_field(
        &mut self,
        view: &mut TransactionView,
        field: &[u8],
        value: &[u8],
        ttl: FieldTtl,
    ) -> Result<bool, ViewError> {
        if let FieldTtl::Until(deadline) = ttl
            && deadline.has_passed(view.now())
        {
            let existed = self.remove_field(view, field)?;
            return Ok(!existed);
        }

        let mut element = Element::packed(UNASSIGNED_SORT_KEY, &[field, value]);
        self.prepare_for_field(view, &element)?;

        let old_key = self.sort_key_of(view, field)?;
        let old_expiry = FieldExpiry::of_sort_key(old_key, view.now());
        let deadline = match ttl {
            FieldTtl::Keep => old_expiry.deadline(),
            FieldTtl::Persist => None,
            FieldTtl::Until(deadline) => Some(deadline),
        };

        // A stored field, even an expired one, is replaced in place unless its deadline changes.
        if let Some(old_key) = old_key {
            if FieldDeadline::of_sort_key(old_key) == deadline {
                element.sort_key = old_key;
                self.overwrite_field(view, field, element)?;
                return Ok(false);
            }
            let rank = self.rank_of_field(view, old_key, field)?;
            self.elements.edit(view, rank..rank + 1, None)?;
        }

        self.placement().insert(view, element, deadline)?;
        Ok(!old_expiry.exists())
    }

    /// Replaces the stored element of a field by one with the same sort key.
    fn overwrite_field(
        &mut self,
        view: &mut TransactionView,
        field: &[u8],
        element: Element,
    ) -> Result<(), ViewError> {
        let is_paged = self.elements.paged_head().is_some();
        // Only a field without a TTL is sure to have a unique sort key.
        if is_paged && element.sort_key < FIRST_EXPIRING_KEY {
            return self.elements.edit_tree(view, |paged| paged.overwrite(None, element));
        }

        let rank = self.rank_of_field(view, element.sort_key, field)?;
        if is_paged {
            return self.elements.edit_tree(view, |paged| paged.overwrite(Some(rank), element));
        }
        self.elements.edit(view, rank..rank + 1, Some(element))
    }

    /// Adds a field without a TTL, which the hash is known not to have.
    pub fn append_field(
        &mut self,
        view: &mut TransactionView,
        field: &[u8],
        value: &[u8],
    ) -> Result<(), ViewError> {
        self.copy_field(view, Element::packed(UNASSIGNED_SORT_KEY, &[field, value]))
    }

    /// Changes the TTL of a field, if the field exists.
    pub fn set_field_ttl(
        &mut self,
        view: &mut TransactionView,
        field: &[u8],
        ttl: FieldTtl,
    ) -> Result<(), ViewError> {
        let deadline = match ttl {
            FieldTtl::Keep => return Ok(()),
            FieldTtl::Persist => None,
            FieldTtl::Until(deadline) => {
                if deadline.has_passed(view.now()) {
                    return self.remove_field(view, field).map(drop);
                }
                Some(deadline)
            }
        };

        let Some(old_key) = self.sort_key_of(view, field)? else { return Ok(()) };
        let old_expiry = self.expiry().of_field(view, Some(old_key))?;
        if !old_expiry.exists() || old_expiry.deadline() == deadline {
            return Ok(());
        }

        let rank = self.rank_of_field(view, old_key, field)?;
        self.placement().move_field(view, rank, deadline)
    }

    /// Removes a field, and returns whether it existed.
    pub fn remove_field(
        &mut self,
        view: &mut TransactionView,
        field: &[u8],
    ) -> Result<bool, ViewError> {
        let Some(sort_key) = self.sort_key_of(view, field)? else { return Ok(false) };
        let rank = self.rank_of_field(view, sort_key, field)?;
        self.remove(view, rank..rank + 1)?;
        Ok(FieldExpiry::of_sort_key(Some(sort_key), view.now()).exists())
    }

    /// Returns whether this is a hash that has field TTLs, or has recently had any.
    #[must_use]
    pub const fn uses_field_ttls(&self) -> bool {
        self.reminder.is_used()
    }

    /// Returns the number of fields that have not expired.
    pub fn field_count(&self, view: &mut TransactionView) -> Result<u64, ViewError> {
        let expired = self.expired_ranks(view)?;
        Ok(self.len() - (expired.end - expired.start))
    }

    /// Returns the ranks of the expired fields. All other ranks are those of existing fields.
    pub fn expired_ranks(&self, view: &mut TransactionView) -> Result<Range<u64>, ViewError> {
        self.expiry().expired_ranks(view)
    }

    /// Returns whether the hash counts as missing. This does not confirm the expiry.
    pub fn has_only_expired_fields(&self, view: &mut TransactionView) -> Result<bool, ViewError> {
        self.expiry().has_only_expired_fields(view)
    }

    /// Returns when the next of the existing fields expires.
    pub fn next_field_expiry(
        &self,
        view: &mut TransactionView,
    ) -> Result<Option<Timestamp>, ViewError> {
        if !self.uses_field_ttls() {
            return Ok(None);
        }
        Ok(self.expiry().first_deadline_after(view, view.now())?.map(FieldDeadline::as_timestamp))
    }

    pub fn field_expiry(
        &self,
        view: &mut TransactionView,
        field: &[u8],
    ) -> Result<FieldExpiry, ViewError> {
        let sort_key = self.sort_key_of(view, field)?;
        self.expiry().of_field(view, sort_key)
    }

    /// Returns whether an element of this hash has expired, so that a reply must omit it.
    pub fn hides(&self, view: &mut TransactionView, element: &Element) -> Result<bool, ViewError> {
        Ok(!self.expiry().of_field(view, Some(element.sort_key))?.exists())
    }

    /// Returns a hash as a JSON object, or `None` if that would exceed `max_value_bytes`. It
    /// includes the expired fields that have not been reclaimed, so that it depends only on the
    /// revision.
    pub fn document(&self, view: &mut TransactionView) -> Result<Option<Bytes>, ViewError> {
        self.document_without(view, 0..0)
    }

    /// Like [`Self::document`], but omits a range of ranks. The size limit applies to all fields.
    pub fn document_without(
        &self,
        view: &mut TransactionView,
        omitted: Range<u64>,
    ) -> Result<Option<Bytes>, ViewError> {
        let Some(size) = self.document_size(view)? else { return Ok(None) };
        let reservation = view.reserve(size)?;
        let mut json = Vec::with_capacity(size);

        for ranks in [0..omitted.start, omitted.end..self.len()] {
            self.visit(view, ranks, false, |_, element| {
                // Each element adds `,"field":"value"`. The first one has `{` instead of the comma.
                for (text, separator) in element.fields().zip(*b",:") {
                    json.push(if json.is_empty() { b'{' } else { separator });
                    write_json_string(&text, &mut json);
                }

                // Stop at the reserved size, which only an inconsistent tree can exceed.
                Ok::<_, ViewError>(json.len() < size)
            })?;
        }
        json.extend_from_slice(if json.is_empty() { b"{}" } else { b"}" });

        let is_consistent = if omitted.is_empty() { json.len() == size } else { json.len() < size };
        if !is_consistent {
            return Err(self.elements.inconsistency(view));
        }
        Ok(Some(reservation.attach(json.into())))
    }

    /// Returns the size of [`Self::document`], or `None` if it exceeds `max_value_bytes`.
    pub fn document_size(&self, view: &TransactionView) -> Result<Option<usize>, ViewError> {
        let size = self.elements.body().document_bytes();
        let size = size.ok_or_else(|| self.elements.inconsistency(view))?;
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        Ok(view.check_value_size(size).is_ok().then_some(size))
    }

    /// Call this before reading `field` from each of the keys, which the view should already have.
    /// It reads the parts for all paged hashes at once, and skips the other keys.
    ///
    /// # Errors
    /// See [`Self::open`].
    pub fn prefetch_field(
        view: &mut TransactionView,
        keys: &[Key],
        field: &[u8],
    ) -> Result<(), ViewError> {
        if !view.benefits_from_prefetch() {
            return Ok(());
        }
        let hashes = open_paged_hashes(view, keys)?;
        view.trim_part_cache();

        // The field's index entry has its sort key, with which the tree's root leads to a leaf.
        let field_hash = hash(field);
        let trees = hashes.iter().map(|(_, head)| head.tree);
        let parts = trees.flat_map(|tree| [tree.index_key(field_hash), tree.part_key(ROOT_PAGE)]);
        view.fetch_parts(parts.collect());

        let mut leaves = Vec::new();
        for (collection, head) in &hashes {
            let mut paged = collection.elements.paged(view, *head);
            let Some(sort_key) = paged.sort_key_of(field)? else { continue };
            if let Some(leaf) = paged.leaves_with(&[sort_key])?.last() {
                leaves.push(head.tree.part_key(leaf.page));
            }
        }
        view.fetch_parts(leaves);
        Ok(())
    }

    pub const fn expiry(&self) -> ExpiryLookup<'_> {
        ExpiryLookup::new(&self.elements, self.reminder)
    }

    pub(super) const fn placement(&mut self) -> FieldPlacement<'_> {
        FieldPlacement::new(&mut self.elements, &mut self.reminder)
    }

    /// Removes a range of expired fields. Unlike [`Self::remove`], it never copies the other fields.
    pub fn remove_expired(
        &mut self,
        view: &mut TransactionView,
        ranks: Range<u64>,
    ) -> Result<(), ViewError> {
        self.elements.edit(view, ranks, None)
    }

    /// Writes a reminder for the earliest deadline, without recording it in the head.
    pub fn repeat_reminder(&self, view: &mut TransactionView) -> Result<(), ViewError> {
        self.reminder.write_without_recording(view, &self.elements)
    }

    /// Replaces a reminder that has been handled and deleted. The hash must then be saved.
    pub fn renew_reminder(&mut self, view: &mut TransactionView) -> Result<(), ViewError> {
        self.reminder.renew(view, &self.elements)
    }

    /// Adds an element of another hash with its TTL. This hash must not have the field.
    pub(super) fn copy_field(
        &mut self,
        view: &mut TransactionView,
        element: Element,
    ) -> Result<(), ViewError> {
        self.prepare_for_field(view, &element)?;
        let deadline = element.deadline();
        self.placement().insert(view, element, deadline)
    }

    /// Checks the size of a field, and makes the hash paged if its head cannot take the field. That
    /// changes ranks and sort keys, so it comes before any lookup.
    fn prepare_for_field(
        &mut self,
        view: &mut TransactionView,
        element: &Element,
    ) -> Result<(), ViewError> {
        self.check_size(view, element)?;
        let nothing_replaced = 0..0;
        if self.needs_tree_for(&nothing_replaced, element) {
            self.make_paged(view)?;
        }
        Ok(())
    }

    /// Returns the element of a field that has not expired.
    fn field_element(
        &self,
        view: &mut TransactionView,
        field: &[u8],
    ) -> Result<Option<Element>, ViewError> {
        let head = match self.elements.body() {
            HeadBody::Paged(head) => *head,
            HeadBody::Inline(elements) => {
                let Some(rank) = elements.position(self.elements.kind(), field) else {
                    return Ok(None);
                };
                let element = self.get(view, rank as u64)?;
                return Ok(if self.hides(view, &element)? { None } else { Some(element) });
            }
        };

        let Some(sort_key) = self.sort_key_of(view, field)? else { return Ok(None) };
        match self.expiry().of_field(view, Some(sort_key))? {
            FieldExpiry::NoField => Ok(None),
            FieldExpiry::Never => self.elements.paged(view, head).element_at(sort_key).map(Some),
            // Only a field without a TTL is sure to have a unique sort key. This one must be
            // searched among the fields that share its sort key.
            FieldExpiry::At(_) => {
                let rank = self.rank_of_field(view, sort_key, field)?;
                self.get(view, rank).map(Some)
            }
        }
    }

    /// Returns the rank of a stored field. `sort_key` is the result of [`Self::sort_key_of`].
    fn rank_of_field(
        &self,
        view: &mut TransactionView,
        sort_key: u128,
        field: &[u8],
    ) -> Result<u64, ViewError> {
        match self.elements.body() {
            HeadBody::Inline(elements) => match elements.position(self.elements.kind(), field) {
                Some(rank) => Ok(rank as u64),
                None => Err(self.elements.inconsistency(view)),
            },
            HeadBody::Paged(_) if sort_key < FIRST_EXPIRING_KEY => self.rank_of(view, sort_key),
            HeadBody::Paged(head) => {
                self.elements.paged(view, *head).rank_by_hash(sort_key, hash(field))
            }
        }
    }
}

fn open_paged_hashes(
    view: &mut TransactionView,
    keys: &[Key],
) -> Result<Vec<(Collection, PagedHead)>, ViewError> {
    let mut hashes = Vec::new();
    for key in keys {
        let Some(value) = view.read(key, Projection::Full)? else { continue };
        if Collection::paged_kind(&value) != Some(CollectionKind::Hash) {
            continue;
        }

        let collection = Collection::open(view, key.clone(), CollectionKind::Hash)?;
        if let Some(&head) = collection.elements.paged_head() {
            hashes.push((collection, head));
        }
    }
    Ok(hashes)
}
