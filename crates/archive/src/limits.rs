//! Limits of the archive.

use std::time::Duration;

/// Records of one log object, in bytes; a larger record has an object of its own. As many unarchived bytes begin an upload.
pub(crate) const LOG_OBJECT_BYTES: u64 = 8 << 20;
/// The same where the memory budget has no room: this much is read without asking.
pub(crate) const LOG_OBJECT_BYTES_MIN: u64 = 512 << 10;
/// Files are uploaded and downloaded in parts of this size.
pub(crate) const PART_BYTES: u64 = 8 << 20;
/// Parts of a file that are uploaded at one time. Cloudflare R2 takes no more.
pub(crate) const PARTS_IN_FLIGHT: usize = 2;
/// Downloads of a restore or a check at one time.
pub(crate) const DOWNLOADS_IN_FLIGHT: usize = 16;
/// For how long such a download is repeated while the storage is away, and the wait between two attempts.
pub(crate) const READ_RETRY_MAX: Duration = Duration::from_secs(60);
pub(crate) const READ_RETRY_WAIT: Duration = Duration::from_millis(500);
/// How fast a snapshot is read for its check and its hashes.
pub(crate) const READ_BYTES_PER_SECOND: u64 = 64 << 20;
/// How fast its files are uploaded: answers need the network too.
pub(crate) const UPLOAD_BYTES_PER_SECOND: u64 = 32 << 20;
/// Attempts to upload one file, before its snapshot is begun again.
pub(crate) const FILE_ATTEMPTS_MAX: u32 = 5;
/// Plans of a restore that are made after objects turned out to be missing or damaged.
pub(crate) const RESTORE_ATTEMPTS_MAX: usize = 32;
/// More revisions than the writes of one sync take.
pub(crate) const REVISIONS_OF_A_SYNC_MAX: i128 = 1_000_000;
/// Log after which a snapshot is due, in bytes.
pub(crate) const SNAPSHOT_LOG_BYTES: u64 = 32 << 30;
/// The age at which a snapshot of a store with writes is due, at which a file without a list is deleted, and for which another writer has to
/// be quiet.
pub(crate) const DAY: Duration = Duration::from_secs(86_400);
/// Nothing is deleted for so long after a start: a wrong clock can still be set right.
pub(crate) const RETENTION_DELAY: Duration = Duration::from_secs(3_600);
/// How often retention runs while uploads fail.
pub(crate) const RETENTION_WHILE_FAILING: Duration = Duration::from_secs(600);
/// Snapshots that are kept whatever their age.
pub(crate) const SNAPSHOTS_KEPT_MIN: usize = 2;
/// The first wait after a failure. Each one is twice as long as the one before.
pub(crate) const RETRY_WAIT_MIN: Duration = Duration::from_secs(1);
pub(crate) const RETRY_WAIT_MAX: Duration = Duration::from_secs(60);
/// The longest wait after a snapshot that failed late.
pub(crate) const SNAPSHOT_RETRY_WAIT_MAX: Duration = Duration::from_secs(900);
/// The wait after a failure while the server stops.
pub(crate) const STOP_RETRY_WAIT: Duration = Duration::from_millis(250);
/// How often the end of the log is compared with the archive, at least.
pub(crate) const TICK_MAX: Duration = Duration::from_millis(250);
/// The same while the server stops.
pub(crate) const STOP_TICK: Duration = Duration::from_millis(10);
/// Uploads that are so much later than they were due are a problem, also without an error.
pub(crate) const LAG_MAX: Duration = Duration::from_secs(60);
