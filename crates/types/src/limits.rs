//! Limits of the data model, and limits shared by several crates. For a configurable limit, this
//! module defines the default.
//!
//! The comments use these terms:
//!
//! - A *batch* is a list of writes, called *items*, that is applied atomically.
//! - A *page* is one response of a key listing. A *paged* collection is something else: a
//!   collection whose elements are stored in several pieces instead of in one value.
//! - The *store clock* timestamps writes and expires entries. It follows the system clock.
//! - The *log* records the committed writes. The change feed reads it, and the *archive* keeps a
//!   copy of it in S3 or a directory for point-in-time restores.

/// The maximum number of characters (Unicode scalar values) in a key.
pub const KEY_CHARS_MAX: usize = 255;
/// The number of Redis databases.
pub const REDIS_DATABASES: u8 = 16;
/// The maximum size of a Redis key name. A name that does not fit into a key is shortened.
pub const REDIS_NAME_BYTES_MAX: usize = 1 << 20;
/// The default maximum size of a value, which `max_value_bytes` overrides.
pub const VALUE_BYTES_MAX_DEFAULT: usize = 16 << 20;
/// The maximum length of a value's media type.
pub const MEDIA_TYPE_BYTES_MAX: usize = 255;
/// The default maximum size of a request body, which `max_body_bytes` overrides.
pub const BODY_BYTES_MAX_DEFAULT: usize = 64 << 20;
/// The approximate memory used by a batch item in addition to its key and value. It covers the
/// batch itself, the commit group's lookup tables and the response.
pub const ITEM_OVERHEAD_BYTES: usize = 256;
/// The maximum number of items in a batch.
pub const BATCH_ITEMS_MAX: usize = 10_000;
/// The maximum number of entries that a transaction changes. It is higher than the limit for a
/// client's batch, because the scripts of job queues use several entries for each job.
pub const TRANSACTION_ITEMS_MAX: usize = 200_000;
/// The maximum number of entries that a transaction reads or changes.
pub const TRANSACTION_KEYS_MAX: usize = 1_000_000;
/// The maximum number of keys in a multi-key read.
pub const READ_KEYS_MAX: usize = 1_000;
/// The maximum number of entries in a page. A larger `limit` is reduced to this value.
pub const PAGE_ENTRIES_MAX: usize = 10_000;
/// A page ends once the total size of its values reaches this limit.
pub const PAGE_BYTES_MAX: usize = 16 << 20;
/// The maximum size of a value preview in a page.
pub const PREVIEW_BYTES_MAX: usize = 1 << 10;
/// Values of this size or larger have no preview, because the whole value would have to be read.
pub const PREVIEWED_VALUE_BYTES_LIMIT: u64 = 64 << 10;
/// The maximum number of records examined for one page, including expired records. This makes a
/// long scan yield to other requests between pages.
pub const SCAN_RECORDS_MAX: usize = 20_000;
/// The maximum number of records examined for a page with a key filter. It is higher because the
/// filter skips most records after looking only at their keys.
pub const SEARCH_RECORDS_MAX: usize = 100_000;
/// The default size in KiB beyond which a Redis write turns a hash into a paged collection.
pub const HASH_DOCUMENT_KB_MAX_DEFAULT: usize = 16;
/// A JSON object with more fields cannot become a paged hash, which must happen in one transaction.
pub const HASH_CONVERTED_FIELDS_MAX: usize = 100_000;
/// The maximum number of elements in one HTTP response or request for a collection.
pub const ELEMENTS_MAX: usize = 10_000;
/// The maximum TTL, which is ten years of 365 days.
pub const TTL_SECONDS_MAX: u64 = 315_360_000;

/// The maximum number of characters in an idempotency key.
pub const IDEMPOTENCY_KEY_CHARS_MAX: usize = 255;
/// How long an idempotency record is retained, measured on the store clock.
pub const IDEMPOTENCY_KEPT_SECONDS: u64 = 24 * 60 * 60;
/// Values larger than this are stored separately from their key's record.
pub const INLINE_VALUE_BYTES_MAX: usize = 4 << 10;
/// The default free-space threshold. If less disk space is free, all writes except deletes are
/// rejected.
pub const FREE_SPACE_FLOOR_BYTES_DEFAULT: u64 = 256 << 20;
/// The default amount of log retained for change feed readers.
pub const CHANGES_KEPT_BYTES_DEFAULT: u64 = 256 << 20;
/// The default time for which log records are retained for change feed readers.
pub const CHANGES_KEPT_HOURS_DEFAULT: u64 = 24;

/// The default maximum number of database connections per node.
pub const DATABASE_CONNECTIONS_MAX_DEFAULT: usize = 16;

/// The default memory budget in MiB.
pub const MEMORY_MB_DEFAULT: u64 = 512;
/// A jump of the database server's clock is reported if it exceeds this many seconds. This is also
/// how far the timestamps of restored entries may be ahead of the clock.
pub const CLOCK_JUMP_SECONDS_MAX: u64 = 3_600;
/// A clock that differs from the expected time by more than this is suspected of being wrong. A
/// clock that is mistakenly set to local time instead of UTC is off by at least twice this amount.
pub const CLOCK_DOUBT_SECONDS: u64 = 15 * 60;

/// The maximum nesting depth of a JSON value.
pub const JSON_DEPTH_MAX: usize = 64;
/// The maximum number of characters in a JSON number. This is more precision than any common parser
/// retains.
pub const JSON_NUMBER_CHARS_MAX: usize = 100;
/// The default maximum number of concurrent connections.
pub const CONNECTIONS_MAX_DEFAULT: usize = 10_000;
/// The maximum number of headers in a request.
pub const HEADERS_MAX: usize = 64;
/// The default time for which a shutdown waits for in-flight requests.
pub const DRAIN_MS_MAX_DEFAULT: u64 = 10_000;
/// The default interval between scheduled backups.
pub const BACKUP_EVERY_SECONDS_DEFAULT: u64 = 86_400;
/// The default number of scheduled backups to retain.
pub const BACKUPS_KEPT_DEFAULT: usize = 7;
/// The default limit on how far the archive may lag behind the store.
pub const ARCHIVE_EVERY_SECONDS_DEFAULT: u64 = 10;
/// The default point-in-time restore window of the archive.
pub const ARCHIVE_KEEP_SECONDS_DEFAULT: u64 = 7 * 86_400;
/// The maximum amount of log retained on disk because it has not been archived yet.
pub const ARCHIVE_HOLD_BYTES_MAX: u64 = 4 << 30;
/// The size of the chunks in which a backup is streamed to a client.
pub const BACKUP_PIECE_BYTES: usize = 256 << 10;
/// The maximum number of backup chunks that are read ahead of the client.
pub const BACKUP_PIECES_MAX: usize = 4;
/// The maximum number of concurrent backup downloads.
pub const BACKUPS_MAX: usize = 4;
/// The maximum number of files in a backup.
pub const BACKUP_FILES_MAX: usize = 1_000_000;
/// The maximum size of a backup's manifest, and of its checksum file.
pub const BACKUP_LIST_BYTES_MAX: u64 = 256 << 20;

/// The maximum response size that the client accepts. It allows for a full page of escaped values
/// plus one value that exceeds the page limit.
pub const CLIENT_ANSWER_BYTES_MAX: usize = 1 << 30;
/// The client's default timeout for the next chunk of a response. It is longer than the server can
/// take to determine the outcome of a write.
pub const CLIENT_READ_MS_MAX: u64 = 60_000;
