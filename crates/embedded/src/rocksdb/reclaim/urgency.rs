//! Decides whether the disk space that a compaction would free is worth the data that it must copy.
//!
//! For example, when it selects blob files for a relocation, a busy store must free a third of what
//! it copies. Its blob files have 60, 30 and 60 MiB of live values, and 4, 34 and 4 MiB of garbage.
//! Only the first two are relocated, because together they free 38 MiB for 90 MiB of copying.

use crate::{
    limits::{
        BLOB_FILE_OVERHEAD_BYTES, GARBAGE_BYTES_MIN, SMALL_BLOB_FILE_BYTES, URGENT_GARBAGE_BYTES,
    },
    rocksdb::file_set::BlobFile,
};

/// The situation that determines how much copying is acceptable for each byte that is freed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    Busy,
    Idle,
    LowOnSpace,
    Requested,
}

impl Urgency {
    /// Returns whether freeing `freed` bytes is worth copying `copied` bytes.
    ///
    /// The gain must be a share of the copied bytes. Automatic work also needs a gain of at least
    /// `GARBAGE_BYTES_MIN`. If space is low or the work was requested, a gain of
    /// `URGENT_GARBAGE_BYTES` justifies any amount of copying.
    pub(super) fn justifies(self, freed: u64, copied: u64) -> bool {
        let freed_min = match self {
            Self::Busy => (copied / 3).max(GARBAGE_BYTES_MIN),
            Self::Idle => (copied / 32).max(GARBAGE_BYTES_MIN),
            Self::LowOnSpace => (copied / 32).clamp(GARBAGE_BYTES_MIN, URGENT_GARBAGE_BYTES),
            Self::Requested => (copied / 100).min(URGENT_GARBAGE_BYTES),
        };
        freed >= freed_min
    }

    /// Returns the oldest blob files, up to the last one that is worth relocating. RocksDB cannot
    /// skip a file, so the garbage in a new file must also pay for copying all older files.
    pub(super) fn blobs_to_relocate(self, blobs: &[BlobFile], table_bytes: u64) -> &[BlobFile] {
        let mut wanted_count = 0;
        let mut freed = 0;
        // A relocation also rewrites the SST files that refer to the blobs.
        let mut copied = table_bytes;

        for (index, file) in blobs.iter().enumerate() {
            freed += file.garbage_bytes;
            if file.live_bytes < SMALL_BLOB_FILE_BYTES {
                // Merging small files saves inodes and file descriptors, which counts as a gain.
                freed += BLOB_FILE_OVERHEAD_BYTES;
            }
            copied += file.live_bytes;

            if self.justifies(freed, copied) {
                wanted_count = index + 1;
                // Any further files must be worth their copying on their own.
                freed = 0;
                copied = 0;
            }
        }

        let (wanted, _) = blobs.split_at(wanted_count);
        wanted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rocksdb::reclaim::relocation::count_that_always_fits;

    /// Creates files of 16 MiB with these amounts of garbage in MiB.
    fn blobs(garbage: &[u64]) -> Vec<BlobFile> {
        let file = |mib: &u64| BlobFile {
            live_bytes: (16 - mib) << 20,
            garbage_bytes: mib << 20,
            ..BlobFile::default()
        };
        garbage.iter().map(file).collect()
    }

    #[test]
    fn blobs_are_relocated_only_as_far_as_their_garbage_justifies() {
        let counts = |blobs: Vec<BlobFile>| {
            [Urgency::Busy, Urgency::Idle, Urgency::Requested]
                .map(|urgency| urgency.blobs_to_relocate(&blobs, 0).len())
        };
        assert_eq!(counts(blobs(&[0; 100])), [0, 0, 0]);
        assert_eq!(counts(blobs(&[8, 8, 0, 0, 0, 8, 0, 1, 0])), [2, 6, 8]);
        let large_store = blobs(&[0; 10_000]);
        assert_eq!(Urgency::LowOnSpace.blobs_to_relocate(&large_store, 0).len(), 0);
    }

    #[test]
    fn batch_size_allows_for_the_largest_files() {
        let blobs = blobs(&[15, 15, 15, 0, 0]);
        assert_eq!([15, 32, 33].map(|mib| count_that_always_fits(&blobs, mib << 20)), [0, 2, 3]);
    }
}
