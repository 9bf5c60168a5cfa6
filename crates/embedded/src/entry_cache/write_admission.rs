//! Decides whether a key that is written, and is not cached yet, may evict other cached entries.
//!
//! A record with many keys (`WriteKind::Bulk`), as in an import, adds most of them only to free
//! space, so an import evicts almost nothing. An entry's *version* counts its writes, which reveals
//! a busy key even if that key has been evicted in between.

use std::hash::BuildHasher;

use foldhash::fast::FixedState;
use kvstore_types::Key;

use super::segment_cache::CacheAdmission;
use crate::limits::BULK_RECORD_KEYS_MIN;

/// The version from which a key of a bulk write may evict other entries. An import may repeat a
/// key, so a lower version does not show that the key is busy.
pub(super) const BULK_ADMISSION_VERSION_MIN: u64 = 4;
/// A key that has reached `BULK_ADMISSION_VERSION_MIN` may evict other entries in one of this many
/// bulk updates. A key that changes often is thus cached soon, while an import that rewrites every
/// key once admits only a small share of the keys.
pub(super) const BULK_UPDATES_PER_ADMISSION: u64 = 8;

#[derive(Clone, Copy)]
pub(super) enum WriteKind {
    Ordinary,
    Bulk,
}

impl WriteKind {
    /// Classifies a log record that changes this many keys.
    pub(super) const fn of(key_count: usize) -> Self {
        if key_count >= BULK_RECORD_KEYS_MIN { Self::Bulk } else { Self::Ordinary }
    }

    pub(super) fn admission(self, key: &Key, version: u64) -> CacheAdmission {
        match self {
            Self::Ordinary if version > 1 => CacheAdmission::Reused,
            Self::Ordinary => CacheAdmission::FirstUse,
            Self::Bulk
                if version >= BULK_ADMISSION_VERSION_MIN && is_sampled_update(key, version) =>
            {
                CacheAdmission::Reused
            }
            Self::Bulk => CacheAdmission::IntoFreeSpace,
        }
    }
}

/// Selects one in [`BULK_UPDATES_PER_ADMISSION`] consecutive versions of each key. The hash gives
/// each key its own offset, so a load that rewrites all keys does not select them all at once.
fn is_sampled_update(key: &Key, version: u64) -> bool {
    let offset = FixedState::default().hash_one(key);
    offset.wrapping_add(version).is_multiple_of(BULK_UPDATES_PER_ADMISSION)
}
