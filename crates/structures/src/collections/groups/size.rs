//! Estimates the size of a stream's consumer groups from their counts, without reading their
//! consumers or pending entries.

use super::{StreamGroups, directory::Directory};
use crate::{ViewError, limits::GROUP_RECORDS_MAX};

/// The typical size of a pending entry, which has a row in its group and another in its consumer.
const PENDING_ENTRY_BYTES: u64 = 56;
/// The typical size of a group or a consumer, including its row in a directory.
const RECORD_BYTES: u64 = 64;

/// The totals of all consumer groups of a stream.
#[derive(Debug, Default, Clone, Copy)]
pub struct GroupsSize {
    pub groups: u64,
    pub pending: u64,
    pub bytes: u64,
}

impl StreamGroups<'_> {
    /// Measures the groups. If there are very many, it extrapolates from a sample.
    pub fn size(&mut self) -> Result<GroupsSize, ViewError> {
        let groups = self.storage.group_count();
        if groups == 0 {
            return Ok(GroupsSize::default());
        }

        let sample = Directory::GROUPS.ids(&mut self.storage, 0, GROUP_RECORDS_MAX as u64)?;
        let mut pending = 0_u64;
        let mut records = 0_u64;
        for id in &sample {
            let group = self.read_group(*id)?.ok_or_else(|| self.storage.inconsistency())?;
            let consumers = self.consumer_count(&group)?;
            pending = pending.saturating_add(group.pending_count());
            // The group itself has a record too.
            records = records.saturating_add(consumers).saturating_add(1);
        }

        let pending_bytes = pending.saturating_mul(PENDING_ENTRY_BYTES);
        let bytes = pending_bytes.saturating_add(records.saturating_mul(RECORD_BYTES));
        let extrapolate =
            |sampled: u64| sampled.saturating_mul(groups) / sample.len().max(1) as u64;
        Ok(GroupsSize { groups, pending: extrapolate(pending), bytes: extrapolate(bytes) })
    }
}
