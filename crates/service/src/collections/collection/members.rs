//! Operations by member on sets and sorted sets. Hashes share the lookup of sort keys.
//!
//! A member's *sort key* is its score, or an insertion counter in a set, and its *rank* is its
//! position in that order. A small collection is *inline* in the value under its key. A large one
//! is *paged*: an index maps each member to its sort key, and a tree maps the sort key to a rank.

use bytes::Bytes;
use kvstore_types::CollectionKind;

use super::Collection;
use crate::{
    TransactionView, ViewError,
    collections::{element::Element, head::HeadBody, paged::leaf_cell::LeafCell},
};

impl Collection {
    /// Returns the sort key of a member, or `None` if it is not in the collection.
    pub fn sort_key_of(
        &self,
        view: &mut TransactionView,
        member: &[u8],
    ) -> Result<Option<u128>, ViewError> {
        match &self.head.body {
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

    /// Adds a member to a set, and returns whether it is new.
    pub fn add_member(
        &mut self,
        view: &mut TransactionView,
        member: Bytes,
    ) -> Result<bool, ViewError> {
        let is_new = self.sort_key_of(view, &member)?.is_none();
        if is_new {
            // `last_key` is the set's insertion counter, so the new member sorts last.
            self.insert(view, self.len(), Element::new(self.head.last_key + 1, member))?;
        }
        Ok(is_new)
    }

    /// Stores a member of a sorted set. `previous` is the result of [`Self::sort_key_of`].
    pub fn set_score(
        &mut self,
        view: &mut TransactionView,
        previous: Option<u128>,
        element: Element,
    ) -> Result<(), ViewError> {
        let mut rank = self.rank_of_member(view, element.sort_key, &element.payload)?;
        let Some(previous) = previous else { return self.insert(view, rank, element) };

        // The new rank must not count the member at its old position.
        let (old_rank, old_cell) = self.locate(view, previous, &element.payload)?;
        if rank > old_rank {
            rank -= 1;
        }

        // A member that is stored in its leaf can move without the bookkeeping of a removal and an
        // insert.
        if let Some(head) = self.head.paged()
            && matches!(old_cell, Some(LeafCell::InPage(old)) if old.payload == element.payload)
        {
            let mut paged = self.paged(view, *head);
            paged.move_member(old_rank, rank, &element)?;
            self.head.body = HeadBody::Paged(paged.head);
            self.is_changed = true;
            return Ok(());
        }

        if rank == old_rank {
            return self.splice(view, rank..rank + 1, element);
        }
        self.remove(view, old_rank..old_rank + 1)?;
        self.insert(view, rank, element)
    }

    /// Removes a member of a set or a sorted set, and returns whether it existed.
    pub fn remove_member(
        &mut self,
        view: &mut TransactionView,
        member: &[u8],
    ) -> Result<bool, ViewError> {
        let Some(sort_key) = self.sort_key_of(view, member)? else { return Ok(false) };
        let rank = self.rank_of_member(view, sort_key, member)?;
        self.remove(view, rank..rank + 1)?;
        Ok(true)
    }
}
