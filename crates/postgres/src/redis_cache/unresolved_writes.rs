//! Remembers the writes of this node whose outcome is unknown, until they can no longer take effect.
//! `fencing.rs` uses this list before the cache moves to another Redis instance, because the keys of
//! these writes must be marked there too.
//!
//! The list is bounded. A write that does not fit is *untracked*, which means that only its time
//! limit is remembered.

use std::{collections::HashSet, sync::Arc};

use kvstore_types::Key;

use super::limits::{CACHE_UNRESOLVED_KEYS_MAX, CACHE_UNRESOLVED_WRITES_MAX};
use crate::boot_instant::BootInstant;

/// The mechanism that prevents other nodes from serving the data that a write replaces. A write
/// with `FenceClosed` is called unprotected, because no marker is known to protect its keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ProtectionKind {
    /// Invalidation markers in this instance.
    Marked(Arc<str>),
    FenceClosed,
}

impl ProtectionKind {
    pub(super) fn is_marked_in(&self, instance: &str) -> bool {
        matches!(self, Self::Marked(marked) if **marked == *instance)
    }
}

/// A write with an unknown outcome, which may take effect until `until`.
#[derive(Debug, Clone)]
pub(super) struct UnresolvedWrite {
    pub(super) keys: Arc<[Key]>,
    pub(super) protection: ProtectionKind,
    pub(super) until: BootInstant,
}

#[derive(Debug, Default)]
pub(super) struct UnresolvedWrites {
    tracked: Vec<UnresolvedWrite>,
    /// The total number of keys in `tracked`.
    key_count: usize,
    /// Untracked writes may take effect until this time.
    untracked_until: Option<BootInstant>,
}

impl UnresolvedWrites {
    pub(super) fn add(&mut self, write: UnresolvedWrite) {
        let fits_write_limit = self.tracked.len() < CACHE_UNRESOLVED_WRITES_MAX;
        let fits_key_limit = self.key_count + write.keys.len() <= CACHE_UNRESOLVED_KEYS_MAX;
        if fits_write_limit && fits_key_limit {
            self.key_count += write.keys.len();
            self.tracked.push(write);
        } else {
            self.untracked_until = self.untracked_until.max(Some(write.until));
        }
    }

    /// Removes the writes that can no longer take effect.
    pub(super) fn prune_expired(&mut self, now: BootInstant) {
        for expired in self.tracked.extract_if(.., |write| write.until <= now) {
            self.key_count -= expired.keys.len();
        }
        self.untracked_until = self.untracked_until.filter(|until| *until > now);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tracked.is_empty() && !self.has_untracked()
    }

    pub(super) fn has_untracked(&self) -> bool {
        self.untracked_until.is_some()
    }

    /// Returns the tracked writes that have no markers in `instance`.
    pub(super) fn not_marked_in(&self, instance: &str) -> Vec<UnresolvedWrite> {
        let unmarked = self.tracked.iter().filter(|write| !write.protection.is_marked_in(instance));
        unmarked.cloned().collect()
    }

    /// Records that writes from `not_marked_in` now have markers in `instance`.
    pub(super) fn record_marked(&mut self, marked: &[UnresolvedWrite], instance: &Arc<str>) {
        // `marked` contains clones, which share their key lists with the originals. The address of
        // a key list therefore identifies a write.
        let marked_addresses: HashSet<*const Key> =
            marked.iter().map(|write| write.keys.as_ptr()).collect();
        for write in &mut self.tracked {
            if marked_addresses.contains(&write.keys.as_ptr()) {
                write.protection = ProtectionKind::Marked(Arc::clone(instance));
            }
        }
    }
}
