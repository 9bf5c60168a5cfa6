//! Reads the parts for many members of a paged collection at once, so that a command does not need
//! a round trip to the store for each member. `ZMSCORE` and `HMGET` on PostgreSQL need this.
//!
//! Finding a member takes up to three dependent reads: its index entry, the leaf with its sort key,
//! and its overflow value.

use super::PagedElements;
use crate::{
    ViewError, formats::page::ChildRef, hidden::part_keys::hash, limits::PART_CACHE_BYTES_MAX,
};

/// A command's use of a member, which determines the parts that it needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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

impl PagedElements<'_> {
    /// Reads the index entries of the members, then their leaves, and then their overflow values.
    pub(crate) fn fetch_members(
        &mut self,
        members: &[(&[u8], MemberUse)],
    ) -> Result<(), ViewError> {
        let tree = self.head.tree;
        self.view.trim_part_cache();
        let index_keys = members.iter().map(|(member, _)| tree.index_key(hash(member)));
        self.view.fetch_parts(index_keys.collect());

        let sort_keys = self.needed_sort_keys(members)?;
        // A single sort key has no round trip to share.
        if sort_keys.len() < 2 {
            return Ok(());
        }

        let mut leaves = self.leaves_with(&sort_keys)?;
        // Members that share a score can fill any number of leaves, so limit the leaves per member.
        leaves.truncate(members.len() * 3);
        self.view.fetch_parts(leaves.iter().map(|leaf| tree.part_key(leaf.page)).collect());

        if members.iter().any(|(_, usage)| *usage == MemberUse::Read) {
            self.fetch_overflow_values(&leaves, &sort_keys)?;
        }
        Ok(())
    }

    /// Returns the distinct sort keys whose leaves the members need, in ascending order.
    fn needed_sort_keys(&mut self, members: &[(&[u8], MemberUse)]) -> Result<Vec<u128>, ViewError> {
        let mut sort_keys = Vec::new();
        for (member, usage) in members.iter().filter(|(_, usage)| *usage != MemberUse::Lookup) {
            if let Some(sort_key) = self.sort_key_of(member)? {
                sort_keys.push(sort_key);
            }
            if let MemberUse::MoveTo(sort_key) = usage {
                sort_keys.push(*sort_key);
            }
        }

        sort_keys.sort_unstable();
        sort_keys.dedup();
        Ok(sort_keys)
    }

    /// Reads the small overflow values with these sort keys, until they fill half of the cache.
    fn fetch_overflow_values(
        &mut self,
        leaves: &[ChildRef],
        sort_keys: &[u128],
    ) -> Result<(), ViewError> {
        let mut keys = Vec::new();
        let mut bytes = 0;
        for cell in self.tree().cells_of(self, leaves)? {
            let cell = self.decode(cell)?;
            if let Some(part) = cell.prefetchable_part()
                && sort_keys.binary_search(&cell.sort_key()).is_ok()
                && bytes < PART_CACHE_BYTES_MAX as u64 / 2
            {
                bytes += cell.size(self.kind);
                keys.push(self.head.tree.part_key(part));
            }
        }

        self.view.fetch_parts(keys);
        Ok(())
    }
}
