//! The limits that protect the two servers of an import from Redis.

/// One reply may take one part in this many of the source's free memory. Redis counts its buffers toward
/// `maxmemory`, and they are larger than their content.
pub(super) const FREE_MEMORY_PARTS: u64 = 8;
/// The target size of a reply from a full source. It fits the buffer that each connection has anyway.
pub(super) const REPLY_BYTES_MIN: usize = 16 << 10;
/// The target size of a reply if the free memory is unknown.
pub(super) const UNKNOWN_MEMORY_REPLY_BYTES: usize = 64 << 10;
/// The memory that Redis needs for the commands and replies of one key, besides its value.
pub(super) const BYTES_PER_NAME: usize = 256;
/// While memory is short, a page of a collection has at most this many times the elements of the last.
pub(super) const PAGE_GROWTH_MAX: usize = 8;
/// A followed key of at least this size rests after it was copied again.
pub(super) const RESTING_KEY_BYTES_MIN: u32 = 64 << 10;
/// The rest is long enough to keep the writes of such a key below this rate.
pub(super) const RESTING_KEY_BYTES_PER_SECOND: u32 = 256 << 10;
/// A scan checks its copies after this many writes.
pub(super) const UNCHECKED_WRITES_MAX: usize = 50_000;
/// How often a pass repeats the writes that kvstore has lost or declined.
pub(super) const REPAIR_ROUNDS_MAX: u32 = 10;
/// The number of single keys that are read from kvstore at once.
pub(super) const HEADER_READS_MAX: usize = 16;
