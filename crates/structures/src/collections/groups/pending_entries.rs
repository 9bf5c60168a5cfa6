//! The *pending entries* of a stream's consumer groups, which have been delivered but not
//! acknowledged.
//!
//! A pending entry is a row in its group's sorted table, with its owner, its delivery time and its
//! number of deliveries. Its ID also appears in the table of the consumer that owns it. A method
//! that changes a group or a consumer that was passed to it leaves saving it to the caller.

use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};

use super::{Consumer, ConsumerGroup, StreamGroups};
use crate::{ViewError, limits::GROUP_RECORDS_MAX};

/// The largest value of a row: the owner's 16-byte ID and two varints of up to 10 bytes each.
const ROW_BYTES_MAX: usize = 36;

/// An entry that has been delivered but not acknowledged.
#[derive(Debug, Clone, Copy)]
pub struct PendingEntry {
    pub id: u128,
    pub delivery_time: u64,
    pub deliveries: u64,
    /// The ID of the consumer that owns the entry.
    owner: u128,
}

impl PendingEntry {
    fn decode(id: u128, mut value: &[u8]) -> Result<Self, DecodeError> {
        let owner = u128::from_be_bytes(value.take_array()?);
        let delivery_time = value.take_varint()?;
        let deliveries = value.take_varint()?;
        Ok(Self { id, delivery_time, deliveries, owner })
    }
}

impl StreamGroups<'_> {
    /// Returns the next pending entries of a group or of one consumer, starting at the ID `from`.
    /// A large `count` is capped, so only an empty result marks the end.
    pub fn pending(
        &mut self,
        (group, consumer): (&mut ConsumerGroup, Option<&mut Consumer>),
        from: u128,
        count: u64,
    ) -> Result<Vec<PendingEntry>, ViewError> {
        let count = count.min(GROUP_RECORDS_MAX as u64);
        let Some(consumer) = consumer else {
            let rows = group.pending.open(&mut self.storage).rows_from(from, count)?;
            return rows.iter().map(|(id, value)| self.decode_pending(*id, value)).collect();
        };

        let rows = consumer.pending.open(&mut self.storage).rows_from(from, count)?;
        rows.iter()
            .map(|(id, _)| {
                self.find_pending(group, *id)?.ok_or_else(|| self.storage.inconsistency())
            })
            .collect()
    }

    pub fn find_pending(
        &mut self,
        group: &mut ConsumerGroup,
        id: u128,
    ) -> Result<Option<PendingEntry>, ViewError> {
        // `pending` returns the first entry at or after `id`, which may be a different entry.
        Ok(self.pending((group, None), id, 1)?.pop().filter(|entry| entry.id == id))
    }

    pub fn pending_id_at(
        &mut self,
        group: &mut ConsumerGroup,
        rank: u64,
    ) -> Result<Option<u128>, ViewError> {
        Ok(group.pending.open(&mut self.storage).rows(rank..rank + 1)?.pop().map(|(id, _)| id))
    }

    pub fn owner(&mut self, entry: &PendingEntry) -> Result<Consumer, ViewError> {
        self.read_consumer(entry.owner)?.ok_or_else(|| self.storage.inconsistency())
    }

    /// Makes an entry pending for a consumer, and takes it from its previous owner.
    pub fn assign(
        &mut self,
        (group, consumer): (&mut ConsumerGroup, &mut Consumer),
        id: u128,
        (delivery_time, deliveries): (u64, u64),
    ) -> Result<(), ViewError> {
        let mut value = Vec::with_capacity(ROW_BYTES_MAX);
        value.extend(consumer.id.to_be_bytes());
        value.put_varint(delivery_time);
        value.put_varint(deliveries);

        if let Some(previous) = group.pending.open(&mut self.storage).insert(id, &value)? {
            self.take_from_owner(&self.decode_pending(id, &previous)?, Some(consumer))?;
        }

        // A consumer's table needs only the IDs, so its rows have empty values.
        consumer.pending.open(&mut self.storage).insert(id, &[]).map(drop)
    }

    /// Removes a pending entry, and returns whether it existed. If the caller is going to save a
    /// consumer, it must pass that consumer, which may be the owner.
    pub fn acknowledge(
        &mut self,
        (group, consumer): (&mut ConsumerGroup, Option<&mut Consumer>),
        id: u128,
    ) -> Result<bool, ViewError> {
        let Some(previous) = group.pending.open(&mut self.storage).remove(id)? else {
            return Ok(false);
        };
        self.take_from_owner(&self.decode_pending(id, &previous)?, consumer)?;
        Ok(true)
    }

    /// Removes an entry from its owner's table. If the owner is `loaded`, which the caller is going
    /// to save, this changes that copy. Saving `loaded` would otherwise undo the removal.
    fn take_from_owner(
        &mut self,
        entry: &PendingEntry,
        loaded: Option<&mut Consumer>,
    ) -> Result<(), ViewError> {
        if let Some(owner) = loaded.filter(|consumer| consumer.id == entry.owner) {
            return owner.pending.open(&mut self.storage).remove(entry.id).map(drop);
        }

        let mut owner = self.owner(entry)?;
        owner.pending.open(&mut self.storage).remove(entry.id)?;
        self.save_consumer(&owner)
    }

    fn decode_pending(&self, id: u128, value: &[u8]) -> Result<PendingEntry, ViewError> {
        PendingEntry::decode(id, value).map_err(|_| self.storage.inconsistency())
    }
}
