//! The reads of single keys that a transaction makes while it runs, because it has not declared
//! them in advance. A read that has to wait needs a blocking thread (`blocking.rs`).
//!
//! The transaction's *view* has one *slot* for each key, with the stored entry and any pending
//! write. A *part* is a hidden entry with elements of a large collection.

use futures_util::FutureExt as _;
use kvstore_storage::{StartedRead, StoreError, StoreSnapshot, reserve_for_entry};
use kvstore_types::{Consistency, Entry, Key, Projection};

use super::{
    ReadBarrier, TransactionView,
    blocking::block_on,
    revision_of,
    slot::{ReadDependency, StoredEntry},
};
use crate::{
    ServiceError, TransactionValue, ViewError, collections::is_part, limits::INLINE_READ_BYTES_MAX,
};

impl TransactionView {
    /// Prepares for reads of undeclared keys. After one linearizable read, the data of an embedded
    /// store or a cluster node is recent enough, so later reads use it without waiting.
    pub(in crate::transactions) fn allow_undeclared_reads(&mut self, barrier: ReadBarrier) {
        self.reads_locally = self.resources.store.capabilities().store_wide_order;
        if self.reads_locally && barrier == ReadBarrier::Passed {
            self.consistency = Consistency::Stale;
        }
    }

    /// Starts the time limit of a read that takes no locks.
    pub(in crate::transactions) const fn begin_read(&mut self) {
        self.started = None;
    }

    pub(crate) const fn reads_locally(&self) -> bool {
        self.reads_locally
    }

    /// Returns the value that the transaction sees, and records how it depends on the stored entry.
    pub(super) fn read_value(
        &mut self,
        key: &Key,
        projection: Projection,
        dependency: ReadDependency,
    ) -> Result<Option<TransactionValue>, ViewError> {
        self.usage.has_read = true;
        let (_, mut slot) = self.slot(key)?;
        if !slot.change.is_unchanged() {
            return Ok(slot.change.value().cloned());
        }

        if slot.needs_read(projection) {
            let was_read = !matches!(slot.stored, StoredEntry::Unread);
            let earlier_revision = revision_of(slot.entry());

            let entry = self.read_stored(key, projection)?;
            self.charge_slot(key, entry.as_ref().and_then(|entry| entry.value.as_ref()))?;
            // The key has changed between the reads of its header and of its value.
            if was_read && revision_of(entry.as_ref()) != earlier_revision {
                self.torn.push(key.clone());
            }

            // The read has borrowed the whole view, so the slot must be looked up again.
            (_, slot) = self.slot(key)?;
            slot.stored = entry.into();
        }

        // Dependencies are ordered from weak to strong, and the strongest one determines the
        // slot's condition in the commit.
        slot.dependency = slot.dependency.max(dependency);
        Ok(slot.entry().map(TransactionValue::from_entry))
    }

    /// Reads an entry from the store. On an async worker, this only succeeds if the entry is small
    /// and in memory.
    pub(super) fn read_stored(
        &mut self,
        key: &Key,
        projection: Projection,
    ) -> Result<Option<Entry>, ViewError> {
        if let Some(snapshot) = self.snapshot.clone() {
            return self.read_from_snapshot(&*snapshot, key);
        }

        let mut read = self.resources.store.start_read(key, projection, self.consistency);
        let ready =
            if self.reads_locally { poll_local_read(&mut read, self.consistency) } else { None };

        let entry = match ready {
            Some(Ok(entry)) if self.is_on_thread() || is_small(entry.as_ref()) => entry,
            // After an error or a large value, `block_on` interrupts a job on an async worker. On a
            // thread, it records the error.
            Some(result) => block_on(&self.runtime, &mut self.interruption, async { result })?,
            None => {
                self.parts.slow_reads += 1;
                // A read without locks can wait for this part asynchronously, and then start again.
                if self.reads_locally && !self.is_on_thread() && is_part(key.as_str()) {
                    self.parts.awaited = Some(key.clone());
                }
                block_on(&self.runtime, &mut self.interruption, read)?
            }
        };

        // This read has brought the local data up to date.
        if self.reads_locally {
            self.consistency = Consistency::Stale;
        }
        Ok(entry)
    }

    fn read_from_snapshot(
        &mut self,
        snapshot: &dyn StoreSnapshot,
        key: &Key,
    ) -> Result<Option<Entry>, ViewError> {
        let read = self.block_on_read(snapshot.read_many(std::slice::from_ref(key)))?;
        let Some(entry) = read.value.into_iter().flatten().next() else { return Ok(None) };

        // The entry gets a reservation of its own instead of that of the read.
        drop(read.reservation);
        match reserve_for_entry(&self.resources.budget, entry) {
            Ok(entry) => Ok(Some(entry)),
            Err(error) => Err(ServiceError::from(StoreError::from(error)).into()),
        }
    }
}

/// Returns the result of a read from a local store, if it is available without waiting.
fn poll_local_read(
    read: &mut StartedRead<'_>,
    consistency: Consistency,
) -> Option<Result<Option<Entry>, StoreError>> {
    let has_finished_at_once = matches!(read, StartedRead::Left(_));
    if consistency == Consistency::Stale && !has_finished_at_once {
        // The read needs the disk, and polling it would queue that disk read.
        return None;
    }
    read.now_or_never()
}

fn is_small(entry: Option<&Entry>) -> bool {
    let value = entry.and_then(|entry| entry.value.as_ref());
    value.is_none_or(|value| value.len() <= INLINE_READ_BYTES_MAX)
}
