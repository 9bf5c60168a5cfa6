//! The directories that list a stream's consumer groups, and each group's consumers.

use super::{sorted_table::SortedTable, storage::GroupStorage};
use crate::{ServiceError, ViewError, hidden::part_keys::hash, limits::GROUP_NAME_BYTES_MAX};

/// A sorted table of the record IDs of one parent's children. The stream is the parent of its
/// groups, and a group is the parent of its consumers.
///
/// A child's ID is a hash of its parent's ID and its name, so a lookup by name reads no directory.
#[derive(Clone, Copy)]
pub(super) struct Directory {
    /// The record ID of a group, or 0 for the stream.
    parent: u128,
}

impl Directory {
    pub(super) const GROUPS: Self = Self { parent: 0 };

    pub(super) const fn of_consumers(group_id: u128) -> Self {
        Self { parent: group_id }
    }

    pub(super) fn child_id(self, name: &[u8]) -> u128 {
        hash(&[&self.parent.to_be_bytes()[..], name].concat())
    }

    pub(super) fn len(self, storage: &mut GroupStorage<'_>) -> Result<u64, ViewError> {
        Ok(self.read(storage)?.len())
    }

    pub(super) fn all_ids(self, storage: &mut GroupStorage<'_>) -> Result<Vec<u128>, ViewError> {
        self.ids(storage, u128::MIN, u64::MAX)
    }

    /// Returns up to `count` record IDs in ascending order, starting at the ID `from`.
    pub(super) fn ids(
        self,
        storage: &mut GroupStorage<'_>,
        from: u128,
        count: u64,
    ) -> Result<Vec<u128>, ViewError> {
        let mut table = self.read(storage)?;
        let rows = table.open(storage).rows_from(from, count)?;
        Ok(rows.into_iter().map(|(id, _)| id).collect())
    }

    /// Adds a child, and returns its ID. The caller must write its record.
    pub(super) fn add(
        self,
        storage: &mut GroupStorage<'_>,
        name: &[u8],
    ) -> Result<u128, ViewError> {
        if name.len() > GROUP_NAME_BYTES_MAX {
            let reason = format!(
                "the name of a group or consumer must not exceed {GROUP_NAME_BYTES_MAX} bytes"
            );
            return Err(ServiceError::InvalidCollection { reason, item: None }.into());
        }

        let id = self.child_id(name);
        let mut table = self.read(storage)?;
        table.open(storage).insert(id, &[])?;
        self.save(storage, &table)?;
        Ok(id)
    }

    /// Removes a child, and deletes its record.
    pub(super) fn remove(self, storage: &mut GroupStorage<'_>, id: u128) -> Result<(), ViewError> {
        let mut table = self.read(storage)?;
        table.open(storage).remove(id)?;
        self.save(storage, &table)?;
        storage.delete_record(id)
    }

    /// A parent without children has no directory record, and gets an empty table.
    fn read(self, storage: &mut GroupStorage<'_>) -> Result<SortedTable, ViewError> {
        let table =
            storage.read_record(self.record_id(), |record| SortedTable::decode(record, record))?;
        Ok(table.unwrap_or_default())
    }

    fn save(self, storage: &mut GroupStorage<'_>, table: &SortedTable) -> Result<(), ViewError> {
        if table.len() == 0 {
            return storage.delete_record(self.record_id());
        }
        storage.write_record(self.record_id(), table.encode(Vec::new()))
    }

    /// The parent's own record already has the parent's ID, so the directory uses the bitwise
    /// complement of that ID.
    const fn record_id(self) -> u128 {
        !self.parent
    }
}
