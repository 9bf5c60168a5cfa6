//! A read of several keys in two steps. The first step takes the keys whose state is in memory, and
//! the second step looks up the other keys in a snapshot of the storage engine.

use kvstore_storage::{Budget, EngineError, ReservedRead, ResponseReservation};
use kvstore_types::{Entry, Key, Projection, Timestamp};

use super::read_view::{ReadView, entry, for_each_record};
use crate::{
    entry_cache::key_state::CachedKeyState, log::commit_record::is_out_of_line,
    tables::StorageEngine,
};

/// A read of several keys that has only the entries that are in memory so far.
pub(super) struct PartialRead<'a> {
    entries: Vec<Option<Entry>>,
    reservation: ResponseReservation,
    /// The keys that must be read from the storage engine, with their indexes in `entries`.
    uncached: Vec<(&'a Key, usize)>,
    /// The number of leading keys that get their values even if those are stored out of line.
    value_count: usize,
    now: Timestamp,
}

impl<'a> PartialRead<'a> {
    /// Looks up each key with `find`, which returns `None` if the key's state is not in memory.
    /// `find` may copy a value, so memory for each entry is reserved before the next lookup.
    pub(crate) fn new(
        keys: &'a [Key],
        value_count: usize,
        now: Timestamp,
        budget: &Budget,
        find: impl Fn(&Key) -> Option<CachedKeyState>,
    ) -> Result<Self, EngineError> {
        let mut reservation = ResponseReservation::new(budget);
        let mut entries = Vec::with_capacity(keys.len());
        let mut uncached = Vec::new();

        for key in keys {
            let Some(state) = find(key) else {
                uncached.push((key, entries.len()));
                entries.push(None);
                continue;
            };

            let value_len = state.value_len() as u64;
            let projection = projection_of(entries.len(), value_count, value_len);
            let found = state.into_live_entry(key, projection, now);
            if let Some(entry) = &found {
                reservation.reserve(key, if entry.value.is_some() { value_len } else { 0 })?;
            }
            entries.push(found);
        }
        Ok(Self { entries, reservation, uncached, value_count, now })
    }
}

impl<T: StorageEngine> ReadView<'_, T> {
    /// Completes a read with the keys that were not in memory. Calls `on_read` for each entry that
    /// it reads from the storage engine.
    pub(crate) fn get_many(
        &self,
        read: PartialRead<'_>,
        on_read: impl Fn(&Entry),
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        let PartialRead { mut entries, mut reservation, uncached, value_count, now } = read;
        let (keys, indexes): (Vec<&Key>, Vec<usize>) = uncached.into_iter().unzip();

        let mut indexes = indexes.into_iter();
        for_each_record(self.storage, &keys, Some(&self.snapshot), self.mode, |key, record| {
            // The keys are visited in order, so the next index belongs to this key.
            let index = indexes.next().unwrap_or(usize::MAX);
            let Some(slot) = entries.get_mut(index) else {
                return Err(EngineError::Read(format!("the response has no place for key {key}")));
            };
            let Some(record) = record.filter(|record| record.header.is_live(now)) else {
                return Ok(());
            };

            if projection_of(index, value_count, record.header.value_len) == Projection::Header {
                reservation.reserve(key, 0)?;
                *slot = Some(entry(key, &record, None));
                return Ok(());
            }

            reservation.reserve(key, record.header.value_len)?;
            let value = self.value(key, &record)?;
            let found = slot.insert(entry(key, &record, Some(value)));
            on_read(found);
            Ok(())
        })?;
        Ok(reservation.attach(entries))
    }
}

/// Returns how much of the entry at `index` to read. An inline value costs no further lookup.
const fn projection_of(index: usize, value_count: usize, value_len: u64) -> Projection {
    let omits_value = index >= value_count && is_out_of_line(value_len);
    if omits_value { Projection::Header } else { Projection::Full }
}
