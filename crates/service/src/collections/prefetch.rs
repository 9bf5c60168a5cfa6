//! Reads the parts for many members at once, so that a command does not need a round trip to the
//! store for each member.

use super::{collection::Collection, paged::PagedElements, part_keys::hash};
use crate::{
    TransactionView, ViewError,
    limits::{PART_CACHE_BYTES_MAX, PREFETCHED_MEMBERS_MAX},
};

/// A command's use of a member, which determines the parts that it needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberUse {
    /// It needs only the index entry.
    Lookup,
    /// It also needs the member's leaf.
    Edit,
    /// It also needs the leaf for this new sort key.
    MoveTo(u128),
    /// It needs the member's leaf and its payload.
    Read,
}

impl Collection {
    /// Call this before using the item at `index`. At intervals, it reads ahead for the next items.
    pub fn prefetch<T>(
        &self,
        view: &mut TransactionView,
        (items, index): (&[T], usize),
        member: impl Fn(&T) -> (&[u8], MemberUse),
    ) -> Result<(), ViewError> {
        if let Some(head) = self.head.paged()
            && index.is_multiple_of(PREFETCHED_MEMBERS_MAX)
            && let Some(next @ [_, _, ..]) = items.get(index..)
            && view.benefits_from_prefetch()
            && !view.parts.new_trees.contains(&head.tree)
        {
            let members: Vec<_> = next.iter().take(PREFETCHED_MEMBERS_MAX).map(member).collect();
            self.paged(view, *head).fetch_members(&members)?;
        }
        Ok(())
    }
}

impl PagedElements<'_> {
    fn fetch_members(&mut self, members: &[(&[u8], MemberUse)]) -> Result<(), ViewError> {
        let (tree, mut sort_keys) = (self.head.tree, Vec::new());
        self.view.trim_part_cache();
        self.view
            .fetch_parts(members.iter().map(|(member, _)| tree.index_key(hash(member))).collect());
        for (member, usage) in members.iter().filter(|(_, usage)| *usage != MemberUse::Lookup) {
            sort_keys.extend(self.sort_key_of(member)?);
            if let MemberUse::MoveTo(sort_key) = usage {
                sort_keys.push(*sort_key);
            }
        }

        sort_keys.sort_unstable();
        sort_keys.dedup();
        if sort_keys.len() < 2 {
            return Ok(());
        }
        let encoded: Vec<_> = sort_keys.iter().map(|key| self.encode_sort_key(*key)).collect();
        let mut leaves = self.tree().leaves_with(self, &encoded)?;
        // Members that share a score can fill any number of leaves.
        leaves.truncate(members.len() * 3);
        self.view.fetch_parts(leaves.iter().map(|leaf| tree.part_key(leaf.page)).collect());
        if members.iter().any(|(_, usage)| *usage == MemberUse::Read) {
            let (mut keys, mut bytes) = (Vec::new(), 0);
            for cell in self.tree().cells_of(self, &leaves)? {
                let cell = self.decode(&cell)?;
                if let Some(part) = cell.prefetchable_part()
                    && sort_keys.binary_search(&cell.sort_key()).is_ok()
                    && bytes < PART_CACHE_BYTES_MAX as u64 / 2
                {
                    bytes += cell.size(self.kind);
                    keys.push(tree.part_key(part));
                }
            }
            self.view.fetch_parts(keys);
        }
        Ok(())
    }
}
