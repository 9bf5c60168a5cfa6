//! The limits of the data model, and those that several crates share. A limit that a setting can change stands here with its default.

/// Characters (Unicode scalar values) in a key, at most.
pub const KEY_CHARS_MAX: usize = 255;
/// Bytes of a value, at most, unless `max_value_bytes` says otherwise.
pub const VALUE_BYTES_MAX_DEFAULT: usize = 16 << 20;
/// Characters of a value's media type.
pub const MEDIA_TYPE_BYTES_MAX: usize = 255;
/// Bytes of a request body, at most, unless `max_body_bytes` says otherwise.
pub const BODY_BYTES_MAX_DEFAULT: usize = 64 << 20;
/// What an item of a batch takes in memory beside its key and value, about: in the batch, the group's tables and the answer.
pub const ITEM_OVERHEAD_BYTES: usize = 256;
/// Items in one batch.
pub const BATCH_ITEMS_MAX: usize = 10_000;
/// Keys in one read of many keys.
pub const READ_KEYS_MAX: usize = 1_000;
/// Entries in one page; a larger `limit` counts as this.
pub const PAGE_ENTRIES_MAX: usize = 10_000;
/// A page ends once its values reach this many bytes.
pub const PAGE_BYTES_MAX: usize = 16 << 20;
/// Bytes of a value that a page shows as its preview.
pub const PREVIEW_BYTES_MAX: usize = 1 << 10;
/// Values of this many bytes or more have no preview: they would be read whole.
pub const PREVIEWED_VALUE_BYTES_LIMIT: u64 = 64 << 10;
/// Records that one page may examine, expired ones included: whoever pages through many of them gives way to others in between.
pub const SCAN_RECORDS_MAX: usize = 20_000;
/// The same of a page with a filter, which passes over most records by their keys alone.
pub const SEARCH_RECORDS_MAX: usize = 100_000;
/// The longest time to live: ten years of 365 days.
pub const TTL_SECONDS_MAX: u64 = 315_360_000;

/// Characters in an idempotency key.
pub const IDEMPOTENCY_KEY_CHARS_MAX: usize = 255;
/// How long an idempotency record is kept, in store time.
pub const IDEMPOTENCY_KEPT_SECONDS: u64 = 24 * 60 * 60;
/// Values above this many bytes are kept apart from their key's record.
pub const INLINE_VALUE_BYTES_MAX: usize = 4 << 10;
/// Below this much free disk space, writes other than deletes are refused.
pub const FREE_SPACE_FLOOR_BYTES_DEFAULT: u64 = 256 << 20;
/// Log that is kept for those who follow the changes.
pub const CHANGES_KEPT_BYTES_DEFAULT: u64 = 256 << 20;
/// For how long it is kept.
pub const CHANGES_KEPT_HOURS_DEFAULT: u64 = 24;

/// Connections to the database that one node holds, unless a setting says otherwise.
pub const DATABASE_CONNECTIONS_MAX_DEFAULT: usize = 16;

/// The memory budget when no setting gives one, in MiB.
pub const MEMORY_MB_DEFAULT: u64 = 512;
/// A clock of a database that jumps further than this is reported; entries that are restored may be as far ahead of the clock.
pub const CLOCK_JUMP_SECONDS_MAX: u64 = 3_600;
/// A clock that is further than this from where it is expected may be wrong. The least error of a clock in local time is twice as much.
pub const CLOCK_DOUBT_SECONDS: u64 = 15 * 60;

/// Levels of a value that is JSON.
pub const JSON_DEPTH_MAX: usize = 64;
/// Characters of a number in one: more digits than any program keeps.
pub const JSON_NUMBER_CHARS_MAX: usize = 100;
/// Connections held at one time.
pub const CONNECTIONS_MAX_DEFAULT: usize = 10_000;
/// Header fields of a request.
pub const HEADERS_MAX: usize = 64;
/// How long a shutdown waits for requests that are under way.
pub const DRAIN_MS_MAX_DEFAULT: u64 = 10_000;
/// From one scheduled backup to the next, in seconds.
pub const BACKUP_EVERY_SECONDS_DEFAULT: u64 = 86_400;
/// Scheduled backups that are kept.
pub const BACKUPS_KEPT_DEFAULT: usize = 7;
/// How far the archive may be behind, in seconds.
pub const ARCHIVE_EVERY_SECONDS_DEFAULT: u64 = 10;
/// How far back the archive can restore any moment, in seconds.
pub const ARCHIVE_KEEP_SECONDS_DEFAULT: u64 = 7 * 86_400;
/// Log that stays on disk while the archive lacks it.
pub const ARCHIVE_HOLD_BYTES_MAX: u64 = 4 << 30;
/// Bytes of one piece of a backup on its way to the client.
pub const BACKUP_PIECE_BYTES: usize = 256 << 10;
/// Pieces of a backup that are read ahead of the client.
pub const BACKUP_PIECES_MAX: usize = 4;
/// Backups that are sent at one time.
pub const BACKUPS_MAX: usize = 4;
/// Files in one backup.
pub const BACKUP_FILES_MAX: usize = 1_000_000;
/// Bytes of a backup's list of files, and of its list of checksums.
pub const BACKUP_LIST_BYTES_MAX: u64 = 256 << 20;

/// Bytes of an answer that the client takes in: a page of escaped values with one value over its end fits.
pub const CLIENT_ANSWER_BYTES_MAX: usize = 1 << 30;
/// How long the client waits for the next piece of an answer, unless it is told otherwise: longer than a write can stay undecided at the server.
pub const CLIENT_READ_MS_MAX: u64 = 60_000;
