//! The cache of the newest entries of the Raft log.

use std::collections::VecDeque;

use openraft::EntryPayload;

use crate::raft_types::{LogId, RaftLogEntry};

/// Consecutive entries that reach up to the end of the log.
#[derive(Default)]
pub(super) struct RecentEntries {
    entries: VecDeque<RaftLogEntry>,
    bytes: u64,
    /// The size up to which entries stay although they are on disk, for followers that lag
    /// slightly.
    bytes_max: u64,
}

impl RecentEntries {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub(super) fn push(&mut self, entry: RaftLogEntry) {
        self.bytes += entry_bytes(&entry);
        self.entries.push_back(entry);
    }

    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }

    /// Removes the entries at and after the index `end`.
    pub(super) fn truncate(&mut self, end: u64) {
        while let Some(newest) = self.entries.pop_back_if(|entry| entry.log_id.index >= end) {
            self.bytes -= entry_bytes(&newest);
        }
    }

    pub(super) fn remove_before(&mut self, end: u64) {
        while let Some(oldest) = self.entries.pop_front_if(|entry| entry.log_id.index < end) {
            self.bytes -= entry_bytes(&oldest);
        }
    }

    /// Evicts the oldest entries while the cache is too large, but only those before `end`.
    pub(super) fn evict_before(&mut self, end: u64) {
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.entries.pop_front_if(|entry| entry.log_id.index < end)
        {
            self.bytes -= entry_bytes(&oldest);
        }
    }

    pub(super) fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.log_id.index)
    }

    /// Returns whether the cache has this exact entry, and not just one with the same index.
    pub(super) fn contains(&self, id: &LogId) -> bool {
        self.starting_at(id.index).next().is_some_and(|entry| entry.log_id == *id)
    }

    /// Returns the cached entries at and after `index`.
    pub(super) fn starting_at(&self, index: u64) -> impl Iterator<Item = &RaftLogEntry> {
        let skipped = self.entries.partition_point(|entry| entry.log_id.index < index);
        self.entries.iter().skip(skipped)
    }

    /// Returns the exclusive end of the shortest range that starts at `from` and has at least
    /// `chunk_bytes`. Returns `None` if the cached entries from there on are too small.
    pub(super) fn chunk_end(&self, from: u64, chunk_bytes: u64) -> Option<u64> {
        let mut bytes = 0;
        for entry in self.starting_at(from) {
            bytes += entry_bytes(entry);
            if bytes >= chunk_bytes {
                return Some(entry.log_id.index + 1);
            }
        }
        None
    }
}

/// Returns the memory that an entry uses.
pub(super) fn entry_bytes(entry: &RaftLogEntry) -> u64 {
    let payload_bytes = match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.bytes(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    size_of_val(entry) as u64 + payload_bytes
}
