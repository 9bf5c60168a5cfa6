//! Size and count limits for import and export.
//!
//! The append requests for a large collection count as [batches](crate::import) too. The `REDIS_`
//! limits apply to imports from a Redis server or a Redis dump.

use kvstore_types::limits::{BODY_BYTES_MAX_DEFAULT, HASH_DOCUMENT_KB_MAX_DEFAULT};

/// The maximum size of one line of an import, because the resulting item must fit in a request
/// body.
pub(crate) const IMPORT_LINE_BYTES_MAX: usize = BODY_BYTES_MAX_DEFAULT;
/// The maximum number of items in an import batch.
pub const IMPORT_BATCH_ITEMS_MAX: usize = 1_000;
/// The maximum total size of the items in an import batch. A larger item is sent in a separate
/// batch.
pub const IMPORT_BATCH_BYTES_MAX: usize = 1 << 20;
/// The maximum number of import batches in flight, unless they are small.
pub(crate) const IMPORT_BATCHES_IN_FLIGHT_MAX: usize = 4;
/// The size up to which an import batch is small. A full batch of items is always larger. Small
/// batches share requests, and `Client::write_window` limits their number.
pub(crate) const IMPORT_SMALL_BATCH_BYTES_MAX: usize = 16 << 10;
/// A batch with more records of a stream's consumer groups is not small either.
pub(crate) const IMPORT_SMALL_BATCH_GROUP_RECORDS_MAX: usize = 16;
/// The maximum number of messages that the reader thread of an import may be ahead of the sender.
pub(crate) const IMPORT_QUEUED_MESSAGES_MAX: usize = 256;
/// The latest deadline that the server accepts for a hash's field, in Unix milliseconds.
pub(crate) const FIELD_DEADLINE_MILLIS_MAX: i64 = (1 << 46) - 1;
/// The maximum number of invalid lines that an import prints. The rest are only counted.
pub(crate) const IMPORT_ERRORS_SHOWN_MAX: u64 = 20;
/// The maximum number of keys that an import lists for each kind of data loss. The rest are only
/// counted.
pub(crate) const IMPORT_LOSSES_SHOWN_MAX: usize = 5;
/// The number of lines that are searched for a CSV header, which may be preceded by titles.
pub(crate) const IMPORT_HEADER_LINES_MAX: usize = 100;
/// The number of bytes that are searched for a CSV header. This is enough for the widest header
/// that an export writes.
pub(crate) const IMPORT_HEADER_BYTES_MAX: usize = 1 << 20;
/// The maximum number of cells in a CSV row, which matches the column limit of Excel and
/// LibreOffice.
pub(crate) const IMPORT_CELLS_MAX: usize = 16_384;
/// The number of bytes of piped CSV that are searched for the decimal separator. This must be below
/// `SPOOL_MEMORY_BYTES` in `import/input/mod.rs`, so that the search needs no temporary file. A
/// regular file is searched to its end.
pub(crate) const IMPORT_DECIMAL_PROBE_BYTES_MAX: u64 = 2 << 20;
/// The maximum number of keys that are held in memory to detect duplicates.
pub(crate) const IMPORT_KEYS_COMPARED_MAX: usize = 3_000_000;
/// The maximum number of bytes that an import reads ahead in a pipe, for example to detect the
/// format from the first JSON object. These bytes are spooled to a temporary file so that they can
/// be read again.
pub(crate) const IMPORT_SPOOL_BYTES_MAX: u64 = 16 << 30;
/// The maximum number of document fields that get a column. A document with any other field is
/// written to a single cell.
pub(crate) const EXPORT_COLUMNS_MAX: usize = 1_000;
/// The maximum length of a field name that gets a column.
pub(crate) const EXPORT_COLUMN_NAME_BYTES_MAX: usize = 255;
/// The maximum length of a cell in Excel, in UTF-16 code units.
pub(crate) const SPREADSHEET_CELL_UNITS_MAX: usize = 32_767;
/// The maximum size of a hash with field TTLs that the server stores in one entry.
pub(crate) const SMALL_HASH_BYTES_MAX: usize = 64 << 10;
/// The target size of each page that an export requests.
pub(crate) const EXPORT_PAGE_BYTES: usize = 4 << 20;
/// The maximum number of attempts to export a collection that keeps changing.
pub(crate) const EXPORT_COLLECTION_ATTEMPTS_MAX: u32 = 3;
/// The maximum number of snapshots that an export starts to read, if the server fails during each.
pub(crate) const EXPORT_SNAPSHOT_ATTEMPTS_MAX: u32 = 5;
/// If a pipe takes longer for one part of a snapshot, the other parts wait in a temporary file.
pub(crate) const EXPORT_OUTPUT_WAIT: std::time::Duration = std::time::Duration::from_secs(3);
/// The maximum size of that file, so that a pager cannot fill the disk with a large store.
pub(crate) const EXPORT_READ_AHEAD_BYTES_MAX: u64 = 2 << 30;
/// The target size of the values in one reply from Redis. A larger value is fetched separately.
pub(crate) const REDIS_FETCH_BYTES: usize = 4 << 20;
/// The maximum number of elements that one request asks Redis for.
pub(crate) const REDIS_PAGE_ELEMENTS_MAX: usize = 10_000;
/// The number of keys that one SCAN asks for, and that are copied together.
pub(crate) const REDIS_KEYS_PER_PAGE: usize = 1_000;
/// The memory for the names of the keys that have changed in Redis and are not yet copied or compared.
pub(crate) const REDIS_CHANGED_NAMES_BYTES_MAX: usize = 256 << 20;
/// The memory that such a name needs besides its bytes.
pub(crate) const REDIS_CHANGED_NAME_OVERHEAD_BYTES: usize = 64;
/// The size above which an import moves the fingerprints of its keys to a temporary file.
pub(crate) const REDIS_COPY_LOG_MEMORY_BYTES_MAX: usize = 16 << 20;
/// How often the last pass counts the keys of Redis before it lists them instead.
pub(crate) const REDIS_COUNT_ATTEMPTS_MAX: u32 = 5;
/// An import that follows Redis ends if more passes than this fail in a row.
pub(crate) const REDIS_FAILED_PASSES_MAX: u32 = 10;
/// The maximum number of attempts to import a Redis list that keeps changing.
pub(crate) const REDIS_LIST_ATTEMPTS_MAX: u32 = 3;
/// If the clock of Redis differs from the local one by more than this, an import copies TTLs
/// instead of expiry times.
pub(crate) const REDIS_CLOCK_DIFFERENCE_MS_MAX: u64 = 5_000;
/// A Redis collection up to this size is imported *inline*, which means as the value of one entry.
/// The server stores a larger collection in separate pages.
pub(crate) const REDIS_INLINE_BYTES_MAX: usize = 4 << 10;
/// The maximum number of elements in an inline collection other than a hash.
pub(crate) const REDIS_INLINE_ELEMENTS_MAX: usize = 128;
/// The maximum size of an inline hash, which applies instead of the two limits above.
pub(crate) const REDIS_INLINE_HASH_BYTES_MAX: usize = HASH_DOCUMENT_KB_MAX_DEFAULT << 10;
/// The maximum memory for the hash templates of an RDB file, and again for its members' expiry
/// times, which are stored apart from the keys that they belong to.
pub(crate) const REDIS_DUMP_TABLE_BYTES_MAX: usize = 256 << 20;
/// The scanned members of a sorted set are sorted in runs that use this much memory.
pub(crate) const REDIS_SORTED_BYTES_MAX: u64 = 64 << 20;
/// The space that a line marked with `"large":true` has besides its largest value. It covers an
/// escaped Redis name and the other elements of a page.
pub(crate) const LARGE_LINE_EXTRA_BYTES: usize = 32 << 20;
/// The limit for such a line whatever the server accepts, which is the size of the largest response
/// that an export can read.
pub(crate) const LARGE_LINE_BYTES_MAX: usize = kvstore_types::limits::CLIENT_ANSWER_BYTES_MAX;
/// A request with more JSON than this is divided, or sends its only value as raw bytes.
pub(crate) const REQUEST_JSON_BYTES_MAX: usize = 2 * IMPORT_BATCH_BYTES_MAX;

/// A batch of function libraries ends above this size, which is as much as a server stores.
pub(crate) const IMPORT_LIBRARIES_BYTES_MAX: usize = 4 << 20;
