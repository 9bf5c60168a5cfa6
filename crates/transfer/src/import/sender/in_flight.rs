//! Decides whether an import may start a batch, given the batches that are in flight.

use foldhash::HashSet;

use crate::{
    import::batch::ImportBatch,
    limits::{IMPORT_BATCHES_IN_FLIGHT_MAX, REQUEST_JSON_BYTES_MAX},
};

#[derive(Default)]
pub(super) struct InFlightBatches {
    /// Whether the import restores entries with their metadata.
    restores_metadata: bool,
    count: usize,
    large_count: usize,
    /// Whether a restore request is in flight. It is then the only batch in flight.
    has_restore: bool,
    key_hashes: HashSet<u64>,
}

impl InFlightBatches {
    pub(super) fn new(restores_metadata: bool) -> Self {
        Self { restores_metadata, ..Self::default() }
    }

    /// `window` is the maximum number of batches in flight, including the small ones.
    pub(super) fn can_start(&self, batch: &ImportBatch, window: usize) -> bool {
        // A restore must include the revision from the previous response.
        let needs_revision = self.has_restore || self.is_restore(batch);
        // Several large values at once could displace each other from the server's memory.
        let is_huge = batch.bytes() > REQUEST_JSON_BYTES_MAX;
        // Libraries are sent in order, because a later one may replace an earlier one.
        if needs_revision || is_huge || !batch.libraries.is_empty() {
            return self.count == 0;
        }

        if self.count >= window {
            return false;
        }
        if batch.is_large() && self.large_count >= IMPORT_BATCHES_IN_FLIGHT_MAX {
            return false;
        }

        // Batches that share a key are sent in order, so that the later line wins.
        batch.keys.iter().all(|key| !self.key_hashes.contains(key))
    }

    pub(super) fn add(&mut self, batch: &ImportBatch) {
        self.count += 1;
        if batch.is_large() {
            self.large_count += 1;
        }
        self.has_restore = self.is_restore(batch);
        self.key_hashes.extend(&batch.keys);
    }

    pub(super) fn remove(&mut self, batch: &ImportBatch) {
        self.count -= 1;
        if batch.is_large() {
            self.large_count -= 1;
        }
        self.has_restore = false;
        for key in &batch.keys {
            self.key_hashes.remove(key);
        }
    }

    /// Returns whether a batch restores entries with their metadata. An append never does.
    const fn is_restore(&self, batch: &ImportBatch) -> bool {
        self.restores_metadata && batch.append.is_none()
    }
}
