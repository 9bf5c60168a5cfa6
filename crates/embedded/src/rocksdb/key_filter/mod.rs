//! The *key filter* is one Bloom filter over all keys, which shows with a single memory access that
//! a key is new.
//!
//! Every write looks up its key. RocksDB has a filter for each file, so during a bulk load it
//! searches dozens of filters for each new key. RocksDB's filters still handle the keys that pass
//! this one.
//!
//! The filter is not stored. A background scan builds it once lookups of missing keys have cost
//! about as much as that scan. The same rule replaces a filter that has become too small or is full
//! of deleted keys. Its memory comes from the block cache and is limited, so a growing share of new
//! keys passes the filter of a very large store.

mod bloom_filter;
mod size;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use parking_lot::RwLock;
use rocksdb::{DB, ReadOptions};

use self::{bloom_filter::BloomFilter, size::FilterSize};
use super::{
    column_families::{ENTRIES, property},
    options::SharedResources,
};
use crate::{
    limits::{KEY_FILTER_MISSES_MIN, KEY_FILTER_TABLE_BYTES_MIN},
    tables::write_set::WriteSet,
    util::stop_signal::StopSignal,
};

/// Scanning this much of the SST files costs about as much as looking up a missing key.
const SCANNED_BYTES_PER_LOOKUP: u64 = 1 << 10;
/// A scan takes a new iterator after this much, because an iterator keeps flushed write buffers in
/// memory and compacted files on the disk.
const SCAN_STEP_BYTES: usize = 4 << 20;

pub(super) struct KeyFilter {
    resources: Arc<SharedResources>,
    bloom: RwLock<Option<Arc<BloomFilter>>>,
    /// The lookups of missing keys that have reached RocksDB since the last scan.
    misses: AtomicU64,
}

impl KeyFilter {
    pub(super) fn new(resources: &Arc<SharedResources>) -> Arc<Self> {
        // The filter of a replaced database may have borrowed memory.
        resources.block_cache.set_key_filter_bytes(0);
        Arc::new(Self {
            resources: Arc::clone(resources),
            bloom: RwLock::default(),
            misses: AtomicU64::new(0),
        })
    }

    /// Returns `true` only if no completed write has left the key in the database. An older
    /// snapshot may still have the key.
    pub(super) fn excludes(&self, key: &[u8]) -> bool {
        self.bloom.read().as_ref().is_some_and(|bloom| bloom.excludes(key))
    }

    pub(super) fn record_miss(&self) {
        self.misses.fetch_add(1, Ordering::Relaxed);
    }

    /// Adds keys after they have been written. In that order, a key either reaches a new filter
    /// here, or was in the database before that filter's scan began.
    pub(super) fn add(&self, written: &WriteSet) {
        let Some(bloom) = self.bloom.read().clone() else { return };

        let mut new_keys = 0;
        for change in written.changes() {
            bloom.insert(change.key.as_bytes());
            if change.before.is_none() {
                new_keys += 1;
            }
        }
        bloom.count_keys(new_keys);
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bloom.read().as_ref().map_or(0, |bloom| bloom.size().bytes)
    }

    /// Builds a new filter if that is worth a scan.
    pub(super) fn refresh(&self, db: &DB, stop: &StopSignal) -> Result<(), rocksdb::Error> {
        let misses = self.misses.load(Ordering::Relaxed);
        if misses < KEY_FILTER_MISSES_MIN {
            return Ok(());
        }

        let table_bytes = property(db, ENTRIES, "rocksdb.live-sst-files-size");
        let keys = property(db, ENTRIES, "rocksdb.estimate-num-keys");
        let wanted = FilterSize::for_keys(keys, self.resources.block_cache.key_filter_bytes_max());
        let current = self.bloom.read().as_ref().map(|bloom| bloom.size());

        let is_worth_scan = table_bytes >= KEY_FILTER_TABLE_BYTES_MIN
            && misses >= table_bytes / SCANNED_BYTES_PER_LOOKUP;
        if is_worth_scan && wanted.improves_on(current) {
            self.rebuild(db, wanted.bytes, stop)?;
        }
        Ok(())
    }

    fn rebuild(&self, db: &DB, bytes: u64, stop: &StopSignal) -> Result<(), rocksdb::Error> {
        // Free the old filter first, so that both never use memory at once.
        self.replace(None);

        // Install the new filter before the scan, so that it receives the keys of concurrent
        // writes. It excludes nothing until it is complete.
        let bloom = Arc::new(BloomFilter::new(bytes));
        self.replace(Some(Arc::clone(&bloom)));

        let scanned = insert_stored_keys(&bloom, db, stop);
        if scanned.is_err() {
            self.replace(None);
        }
        self.misses.store(0, Ordering::Relaxed);

        let is_complete = scanned? == ScanOutcome::Finished;
        bloom.is_complete.store(is_complete, Ordering::Release);
        Ok(())
    }

    fn replace(&self, bloom: Option<Arc<BloomFilter>>) {
        // The memory is freed after the lock is released.
        let _previous = std::mem::replace(&mut *self.bloom.write(), bloom);
        self.resources.block_cache.set_key_filter_bytes(self.bytes());
    }
}

#[derive(PartialEq, Eq)]
enum ScanOutcome {
    Finished,
    Stopped,
}

/// Inserts all keys of the database into the filter.
fn insert_stored_keys(
    bloom: &BloomFilter,
    db: &DB,
    stop: &StopSignal,
) -> Result<ScanOutcome, rocksdb::Error> {
    let mut from = Vec::new();
    while !stop.is_stopped() {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        let mut cursor = db.raw_iterator_opt(options);
        cursor.seek(&from);

        let mut bytes = 0;
        while bytes < SCAN_STEP_BYTES
            && let Some((key, record)) = cursor.item()
        {
            bloom.insert(key);
            bloom.count_keys(1);
            bytes += key.len() + record.len();
            cursor.next();
        }

        cursor.status()?;
        let Some(next) = cursor.key() else { return Ok(ScanOutcome::Finished) };
        from = next.to_vec();
    }
    Ok(ScanOutcome::Stopped)
}

#[cfg(test)]
mod tests;
