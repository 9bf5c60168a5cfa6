//! Limits of an undo.

/// The maximum number of kept keys that a report lists. A kept key is one that was not copied
/// because it already exists on the server.
pub const UNDO_KEPT_KEYS_MAX: usize = 100_000;
/// The least memory that the copy of a paged collection is assumed to take. The size in its head
/// omits a stream's consumer groups.
pub(crate) const PAGED_COPY_BYTES_MIN: u64 = 16 << 10;
