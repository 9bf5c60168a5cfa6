//! The directories that list a stream's consumer groups, and each group's consumers.
//!
//! Each group, consumer and directory is a hidden entry called a *record*. The stream is the
//! *parent* of its groups, and a group is the parent of its consumers. A *directory* is a sorted
//! table of the record IDs of one parent's children. A child's ID is a hash of its parent's ID and
//! its name, so a lookup by name needs no directory.

use super::{sorted_table::SortedTable, storage::StreamGroups};
use crate::{ServiceError, ViewError, collections::part_keys::hash, limits::GROUP_NAME_BYTES_MAX};

/// The ID that stands for the stream as the parent of all groups.
pub(in crate::collections) const STREAM: u128 = 0;

impl StreamGroups<'_> {
    pub(in crate::collections) fn all_children(
        &mut self,
        parent: u128,
    ) -> Result<Vec<u128>, ViewError> {
        self.children(parent, u128::MIN, u64::MAX)
    }

    /// Returns up to `count` record IDs of a parent's children, starting at the ID `from`.
    pub(in crate::collections) fn children(
        &mut self,
        parent: u128,
        from: u128,
        count: u64,
    ) -> Result<Vec<u128>, ViewError> {
        let mut directory = self.directory(parent)?;
        let rows = self.table(&mut directory).rows_from(from, count)?;
        Ok(rows.into_iter().map(|(id, _)| id).collect())
    }

    /// A parent without children has no directory record, and gets an empty table.
    pub(in crate::collections) fn directory(
        &mut self,
        parent: u128,
    ) -> Result<SortedTable, ViewError> {
        let directory =
            self.read_record(directory_id(parent), |record| SortedTable::decode(record, record))?;
        Ok(directory.unwrap_or_default())
    }

    /// Adds a child to its parent's directory, and returns its ID. The caller must write its record.
    pub(in crate::collections) fn add_child(
        &mut self,
        parent: u128,
        name: &[u8],
    ) -> Result<u128, ViewError> {
        if name.len() > GROUP_NAME_BYTES_MAX {
            let reason = format!(
                "the name of a group or consumer must not exceed {GROUP_NAME_BYTES_MAX} bytes"
            );
            return Err(ServiceError::InvalidCollection { reason, item: None }.into());
        }

        let id = child_id(parent, name);
        let mut directory = self.directory(parent)?;
        self.table(&mut directory).insert(id, &[])?;
        self.save_directory(parent, &directory)?;
        Ok(id)
    }

    /// Removes a child from its parent's directory, and deletes its record.
    pub(in crate::collections) fn remove_child(
        &mut self,
        parent: u128,
        id: u128,
    ) -> Result<(), ViewError> {
        let mut directory = self.directory(parent)?;
        self.table(&mut directory).remove(id)?;
        self.save_directory(parent, &directory)?;
        self.delete_record(id)
    }

    fn save_directory(&mut self, parent: u128, directory: &SortedTable) -> Result<(), ViewError> {
        if directory.length == 0 {
            return self.delete_record(directory_id(parent));
        }
        self.write_record(directory_id(parent), directory.encode(Vec::new()))
    }
}

/// Returns the record ID of the directory of a parent's children. The parent's own record already
/// has the parent's ID, so the directory uses the bitwise complement of that ID.
const fn directory_id(parent: u128) -> u128 {
    !parent
}

pub(in crate::collections) fn child_id(parent: u128, name: &[u8]) -> u128 {
    hash(&[&parent.to_be_bytes()[..], name].concat())
}
