//! The size limits, rates and intervals of the archive. The comments use the
//! [concepts](crate#concepts) of this crate.

use std::time::Duration;

/// The maximum total size of the records in one log object. A single record that exceeds the limit
/// gets its own object. An upload also starts as soon as this many bytes are unarchived.
pub(crate) const LOG_OBJECT_BYTES: u64 = 8 << 20;
/// The size limit of a log object while the memory budget is exhausted. The uploader may read this
/// many bytes without reserving memory.
pub(crate) const LOG_OBJECT_BYTES_MIN: u64 = 512 << 10;
/// Files are uploaded and downloaded in parts of this size.
pub(crate) const PART_BYTES: u64 = 8 << 20;
/// The number of parts of a file that are uploaded concurrently. Cloudflare R2 does not accept
/// more.
pub(crate) const PARTS_IN_FLIGHT: usize = 2;
/// The number of concurrent downloads during a restore or a check.
pub(crate) const DOWNLOADS_IN_FLIGHT: usize = 16;
/// How long a read during a restore or a check is retried while the object store is unavailable.
pub(crate) const READ_RETRY_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const READ_RETRY_WAIT: Duration = Duration::from_millis(500);
/// The rate limit for reading a checkpoint to check and hash it.
pub(crate) const READ_BYTES_PER_SECOND: u64 = 64 << 20;
/// The rate limit for uploading snapshot files, which leaves network bandwidth for client
/// responses.
pub(crate) const UPLOAD_BYTES_PER_SECOND: u64 = 32 << 20;
/// The maximum number of attempts to upload one file before the snapshot is restarted.
pub(crate) const FILE_ATTEMPTS_MAX: u32 = 5;
/// The maximum number of times that a restore is planned again because objects are missing or
/// corrupt.
pub(crate) const RESTORE_ATTEMPTS_MAX: usize = 32;
/// An upper bound on how far the revision can advance between two fsyncs of the log. A restore
/// treats a larger jump as a range of revisions that an earlier restore skipped.
pub(crate) const REVISIONS_PER_SYNC_MAX: i128 = 1_000_000;
/// A snapshot is due once the log after the previous snapshot is this many times as large as that
/// snapshot.
pub(crate) const SNAPSHOT_LOG_FACTOR: u64 = 4;
/// A log smaller than this replays quickly, so its size never triggers a snapshot.
pub(crate) const SNAPSHOT_LOG_BYTES_MIN: u64 = 256 << 20;
/// This much log always triggers a snapshot.
pub(crate) const SNAPSHOT_LOG_BYTES_MAX: u64 = 32 << 30;
/// The minimum time between two snapshots that are triggered by the size of the log, unless the log
/// reaches `SNAPSHOT_LOG_BYTES_MAX`. This limits the number of manifests, because every scan must
/// read all of them.
pub(crate) const SNAPSHOT_INTERVAL_MIN: Duration = Duration::from_secs(3_600);
/// A store with new writes takes a snapshot once its newest snapshot is this old. The files of an
/// unfinished snapshot are also deleted at this age.
pub(crate) const DAY: Duration = Duration::from_secs(86_400);
/// Retention trusts the current time only after the archiver has run for this long. A machine may
/// boot with a clock that is far ahead, which would make every object look expired.
pub(crate) const CLOCK_TRUST_DELAY: Duration = Duration::from_secs(3_600);
/// The longest time between two scans of the whole archive.
pub(crate) const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(6 * 3_600);
/// The first wait before the next scan while uploads or deletions fail. Each further wait is twice
/// as long.
pub(crate) const SCAN_RETRY_WAIT_MIN: Duration = Duration::from_secs(600);
/// A store that receives writes verifies its archive after this many upload intervals or after
/// `VERIFY_INTERVAL`, whichever is shorter.
pub(crate) const VERIFY_EVERY_UPLOADS: u32 = 4;
pub(crate) const VERIFY_INTERVAL: Duration = Duration::from_secs(40);
/// How often an idle store verifies its archive.
pub(crate) const VERIFY_INTERVAL_IDLE: Duration = Duration::from_secs(3_600);
/// A shutdown waits at most this long for its verification of the archive.
pub(crate) const FINAL_VERIFICATION_TIMEOUT: Duration = Duration::from_secs(5);
/// For this long after startup, even an idle store checks for uploads from another server, because
/// the server that it replaced may still be running.
pub(crate) const OVERLAP_WINDOW: Duration = Duration::from_secs(600);
/// A verification lists at most this many log objects of a store, which is one page of an S3
/// listing.
pub(crate) const LOG_TAIL_OBJECTS_MAX: usize = 1_000;
/// The health status reports a lost snapshot for at least this long, so that monitoring sees the
/// loss even if it is repaired at once.
pub(crate) const LOSS_REPORT_DURATION: Duration = Duration::from_secs(60);
/// When a server lists the archive, it keeps up to this many objects as separate entries. Beyond
/// that, it merges consecutive log objects into one entry to save memory.
pub(crate) const UNMERGED_OBJECTS_MAX: usize = 10_000;
pub(crate) const OBJECTS_PER_MERGE_MAX: u32 = 256;
/// The minimum number of snapshots that are kept regardless of their age.
pub(crate) const SNAPSHOTS_KEPT_MIN: usize = 2;
/// The delay after the first failure. It doubles with each further failure.
pub(crate) const RETRY_WAIT_MIN: Duration = Duration::from_secs(1);
pub(crate) const RETRY_WAIT_MAX: Duration = Duration::from_secs(60);
/// If a snapshot fails repeatedly, the next attempt waits at least as long as the failed attempt
/// took, but no longer than this.
pub(crate) const SNAPSHOT_RETRY_WAIT_MAX: Duration = Duration::from_secs(900);
/// The retry delay during shutdown.
pub(crate) const STOP_RETRY_WAIT: Duration = Duration::from_millis(250);
/// The maximum interval between checks for unarchived log.
pub(crate) const TICK_MAX: Duration = Duration::from_millis(250);
/// The interval between those checks during shutdown.
pub(crate) const STOP_TICK: Duration = Duration::from_millis(10);
/// An upload that is overdue by this much is reported as a problem, even if no error has occurred.
pub(crate) const LAG_MAX: Duration = Duration::from_secs(60);
