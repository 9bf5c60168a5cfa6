//! Limits of views and data structures.
//!
//! `INLINE_HEAD_*` and `INLINE_ELEMENTS_MAX` limit inline heads. In the other names, `INLINE` means
//! that work runs on an async worker instead of a blocking thread.

use std::time::Duration;

/// The maximum number of concurrent reads for a transaction group.
pub(crate) const TRANSACTION_READS_MAX: usize = 64;
/// The maximum number of value bytes that commands may parse on an async worker thread.
pub const INLINE_READ_BYTES_MAX: usize = 64 << 10;
/// The higher limit for values that commands only return or store again, as `EXPIRE` does.
pub(crate) const INLINE_COPIED_BYTES_MAX: usize = 1 << 20;
/// A transaction group runs on an async worker thread only if it processes at most this many
/// bytes in the worst case.
pub(crate) const INLINE_WORK_BYTES_MAX: usize = 4 << 20;
/// The maximum number of messages in one commit. Their keys have space for four digits.
pub(crate) const MESSAGES_MAX: usize = 10_000;
/// A transaction reserves memory for undeclared keys and for the parts of collections each time
/// their unreserved total reaches this size.
pub(crate) const UNRESERVED_BYTES_MAX: usize = 1 << 20;

/// What a transaction may do in one run on guesses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GuessAllowance {
    /// The number of keys that a transaction may guess.
    pub keys: usize,
    /// How long a script may continue after a guess, as a multiple of `TimeLimits::inline`.
    pub time: u32,
}
/// The total size of the large values that are read together after wrong guesses.
pub(crate) const GUESSED_VALUE_BYTES_MAX: u64 = 4 << 20;

/// The size at which a page of a collection splits. A page of this size is small enough for
/// PostgreSQL to store it in the table row instead of out of line (TOAST).
pub(crate) const COLLECTION_PAGE_BYTES_DEFAULT: usize = 1_800;
/// An element that exceeds this size is stored outside its page.
pub(crate) const PAYLOAD_IN_PAGE_BYTES_DEFAULT: usize = 400;
/// A collection with several elements becomes paged if its inline head would exceed this size.
pub const INLINE_HEAD_BYTES_DEFAULT: usize = 4 << 10;
/// The maximum size of any inline head.
pub const INLINE_HEAD_BYTES_MAX: usize = 64 << 10;
/// The maximum number of elements in an inline head, which every command parses.
pub(crate) const INLINE_ELEMENTS_MAX: usize = 128;

/// A document of up to this size may be searched as JSON text. A larger one gets an index of its
/// fields when it is parsed.
pub(crate) const PLAIN_HASH_BYTES_MAX: usize = 4 << 10;
/// A view keeps the parsed form of a document that has at least this size.
pub(crate) const KEPT_DOCUMENT_BYTES_MIN: usize = 512;
/// A document that grows large during a transaction is paged once it has this many fields, because
/// one transaction may not be able to convert it later.
pub(crate) const PENDING_FIELDS_MAX: usize = 10_000;

/// The maximum number of parts that are read ahead at once.
pub(crate) const PREFETCHED_PARTS_MAX: usize = 64;
/// A transaction starts to read local parts in batches after this many reads from the disk.
pub(crate) const SLOW_READS_BEFORE_PREFETCH: u32 = 16;
/// The number of parts that a read may await on its async worker. The read starts again after each
/// of them, so a read that needs more moves to a thread.
pub(crate) const AWAITED_PARTS_MAX: u32 = 4;
/// The number of members that are looked up in a remote store at once.
pub(crate) const PREFETCHED_MEMBERS_MAX: usize = 256;
/// Parts that exceed this size are neither read ahead nor cached.
pub(crate) const PREFETCHED_PART_BYTES_MAX: u64 = 16 << 10;
/// The size of a transaction's cache of the parts that it has read.
pub(crate) const PART_CACHE_BYTES_MAX: usize = 4 << 20;
/// The number of decoded and validated tree pages that a view caches.
pub(crate) const CHECKED_PAGES_MAX: usize = 112;
/// The number of *split* heads in a view, which are inline heads for which it caches the offsets of
/// the elements.
pub(crate) const SPLIT_HEADS_MAX: usize = 16;
/// For an inline head with fewer elements, finding the offsets again is cheaper than caching them.
pub(crate) const SPLIT_HEAD_ELEMENTS_MIN: usize = 8;

/// The number of members that a page of a scan has at most, unless many of them share a score.
pub(crate) const SCAN_MEMBERS_MAX: usize = 1_000;
/// The higher limit for members that share a score.
pub(crate) const SCAN_TIED_MEMBERS_MAX: usize = 50_000;
/// A page of a scan ends once its elements have this size.
pub(crate) const SCAN_BYTES_MAX: u64 = 4 << 20;
/// Looking up one member in the index costs about as much as reading this many in order.
pub(crate) const MEMBERS_PER_LOOKUP: u64 = 16;
/// The same number for a store in which each lookup is a round trip.
pub(crate) const MEMBERS_PER_REMOTE_LOOKUP: u64 = 1_000;
/// A trim of more elements than this copies the remaining ones to a new tree, if they are fewer.
pub(crate) const TRIMMED_IN_PLACE_MAX: u64 = 20_000;
/// The maximum total size of the elements that a trim copies.
pub(crate) const TRIM_COPIED_BYTES_MAX: u64 = 8 << 20;

/// The time between two rounds of the garbage collector.
pub(crate) const COLLECT_INTERVAL_MS_DEFAULT: u64 = 60_000;
/// The maximum number of keys in one call of `Store::read_retained`. Their values of up to 4 KiB fit
/// into one response even with the smallest memory budget.
pub const RETAINED_READ_KEYS_MAX: usize = 500;
/// A reminder is due after at most this time, and is then renewed if its hash still needs it.
pub const REMINDER_HORIZON_MINUTES: u64 = 360;
/// A command relies on an existing reminder only if that is due in at least this time. A reminder
/// that is nearly due may already have been handled by a node whose clock is ahead.
pub(crate) const REMINDER_TRUSTED_MS_MIN: u64 = 500;

/// The maximum length of the name of a consumer group or a consumer.
pub(crate) const GROUP_NAME_BYTES_MAX: usize = 1 << 10;
/// The maximum number of records in one page of a stream's consumer groups.
pub(crate) const GROUP_RECORDS_MAX: usize = 1_000;
/// The maximum number of long key names that are read at once.
pub(crate) const NAMES_PER_READ_MAX: usize = 256;
/// The number of bytes of a large element that are converted to JSON at a time.
pub(crate) const ELEMENT_SEGMENT_BYTES: usize = 16 << 10;
/// The time that a commit can take in the store, by which the marker of a listing outlives its
/// transaction.
pub(crate) const LISTING_MARKER_MARGIN: Duration = Duration::from_secs(60);
