//! Estimates the size of a stream's consumer groups from their counts, without reading their
//! consumers or pending entries.

use std::sync::Arc;

use kvstore_types::{CollectionKind, Entry};

use super::{directory::STREAM, storage::StreamGroups};
use crate::{
    Caller, Service, ServiceError, TransactionView, ViewError, collections::collection::Collection,
    limits::GROUP_RECORDS_MAX,
};

/// The typical size of a pending entry, which has a row in its group and another in its consumer.
const PENDING_ENTRY_BYTES: u64 = 56;
/// The typical size of a group or a consumer, including its row in a directory.
const RECORD_BYTES: u64 = 64;

/// The totals of all consumer groups of a stream.
#[derive(Debug, Default, Clone, Copy)]
#[non_exhaustive]
pub struct GroupsSize {
    pub groups: u64,
    pub pending: u64,
    pub bytes: u64,
}

impl StreamGroups<'_> {
    /// Measures the groups. If there are very many, it extrapolates from a sample.
    pub fn size(&mut self) -> Result<GroupsSize, ViewError> {
        let groups = self.stream.group_count();
        if groups == 0 {
            return Ok(GroupsSize::default());
        }

        let sample = self.children(STREAM, 0, GROUP_RECORDS_MAX as u64)?;
        let mut pending = 0_u64;
        let mut records = 0_u64;
        for id in &sample {
            let group = self.read_group(*id)?.ok_or_else(|| self.inconsistency())?;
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

impl Service {
    /// Measures the groups of the stream with this head. It checks no permissions.
    pub(crate) async fn groups_size(&self, head: &Entry) -> Result<GroupsSize, ServiceError> {
        let key = head.key.clone();
        let read = move |view: &mut TransactionView| {
            match Collection::open(view, key.clone(), CollectionKind::Stream) {
                // The stream has been replaced since its head was read.
                Err(ViewError::WrongType) => Ok(GroupsSize::default()),
                stream => stream?.groups(view).size(),
            }
        };

        if let Some(size) = self.read_parts_of(head.clone(), read.clone()).await? {
            return Ok(size);
        }

        // The stream has changed since `head` was read, so measure its current state.
        let caller = Arc::clone(Caller::unrestricted());
        Ok(self.read_snapshot(caller, vec![head.key.clone()], u32::MAX, read).await??)
    }
}
