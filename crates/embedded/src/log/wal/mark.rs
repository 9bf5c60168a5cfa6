//! The high-water mark, a small file next to the database that records the last acknowledged write.
//!
//! A log that was deleted or emptied looks like a log with nothing to replay. To detect this, the
//! file is updated for each record before its writes are acknowledged, and startup fails if the
//! data ends before the recorded position. The file is not synced on each write. It is never ahead
//! of the durable data, but it may lag after a power loss.
//!
//! The file has a fixed length that is smaller than a sector, so each update is atomic.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Cursor, Write as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    str::FromStr,
    sync::atomic::{AtomicBool, Ordering},
};

use kvstore_storage::{OpenError, Position};
use kvstore_types::{Revision, Timestamp};

use crate::disk::small_files::{remove_if_exists, write_atomically};

pub(crate) const FILE: &str = "MARK";
/// If the operator creates this file, the next startup proceeds even if acknowledged writes are
/// missing.
pub const ACCEPT_LOSS_FILE: &str = "ACCEPT_LOSS";
const FORMAT: &str = "kvstore mark 2";
const BYTES_MAX: usize = 512;

/// The position at which a database's data ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AppliedPosition {
    /// The number of the last record. Unlike `position`, it advances with every record.
    pub record: u64,
    pub position: Position,
}

/// The writable high-water mark of the active database.
pub struct HighWaterMark {
    file: File,
    /// The constant start of the file, which identifies the store and the database.
    prefix: String,
    /// Whether a write has failed. Only the first failure is logged.
    has_failed: AtomicBool,
}

impl HighWaterMark {
    /// Creates the high-water mark for a database whose data ends at `end`.
    pub fn create(
        root: &Path,
        store: &str,
        database: &Path,
        end: AppliedPosition,
    ) -> io::Result<Self> {
        let path = root.join(FILE);
        let prefix = format_prefix(store, database);
        let mut buffer = [0; BYTES_MAX];
        let contents = format_contents(&prefix, end, &mut buffer)?;

        // Sync the first version, so that a later power loss can leave an outdated mark but never a
        // partial one. Overwriting the previous mark works even on a full disk.
        let text = std::str::from_utf8(contents).map_err(io::Error::other)?;
        write_atomically(&path, text).or_else(|_| overwrite(&path, contents))?;

        Ok(Self {
            file: OpenOptions::new().write(true).open(path)?,
            prefix,
            has_failed: AtomicBool::new(false),
        })
    }

    /// Advances the high-water mark to a durable record. Call this before the record's writes are
    /// acknowledged.
    pub fn advance(&self, end: AppliedPosition) {
        let written = format_contents(&self.prefix, end, &mut [0; BYTES_MAX])
            .and_then(|text| self.file.write_all_at(text, 0));
        let Err(error) = written else { return };

        let had_failed = self.has_failed.swap(true, Ordering::Relaxed);
        if !had_failed {
            log_write_failure(&error);
        }
    }
}

fn overwrite(path: &Path, contents: &[u8]) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    file.write_all_at(contents, 0)?;
    file.set_len(contents.len() as u64)?;
    file.sync_all()?;

    // If this fails, the next mark replaces the file.
    let _ = fs::remove_file(path.with_extension("new"));
    Ok(())
}

/// Returns whether an attempt to create the missing high-water mark has left its temporary file.
pub(crate) fn has_failed_creation(root: &Path) -> bool {
    let path = root.join(FILE);
    !path.exists() && path.with_extension("new").exists()
}

/// Logs a failure to write the high-water mark. This is not fatal, because the store can run
/// without it.
pub(crate) fn log_write_failure(error: &io::Error) {
    tracing::warn!(%error, "could not write the high-water mark, so the next startup may not \
        notice lost log files");
}

/// Formats the file's contents. All numbers are padded to a fixed width.
fn format_contents<'a>(
    prefix: &str,
    AppliedPosition { record, position }: AppliedPosition,
    out: &'a mut [u8],
) -> io::Result<&'a [u8]> {
    let revision = position.revision.0;
    let stamp = position.stamp.as_micros();
    let mut writer = Cursor::new(out);
    write!(writer, "{prefix}revision {revision:020}\nstamp {stamp:020}\nrecord {record:020}\n")?;

    let sum = crc32c::crc32c(written_part(writer.get_ref(), writer.position())?);
    writeln!(writer, "sum {sum:08x}")?;

    let length = writer.position();
    written_part(writer.into_inner(), length)
}

/// Returns the first `length` bytes of the buffer that the contents are formatted in.
fn written_part(buffer: &[u8], length: u64) -> io::Result<&[u8]> {
    let written = usize::try_from(length).ok().and_then(|length| buffer.get(..length));
    written.ok_or_else(|| io::Error::other("the high-water mark is longer than its buffer"))
}

/// Formats the constant start of the file, which identifies the store and the database.
fn format_prefix(store: &str, database: &Path) -> String {
    let name = database.file_name().unwrap_or_default().to_string_lossy();
    format!("{FORMAT}\nstore {store}\ndatabase {name}\n")
}

/// A high-water mark that was read from disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredHighWaterMark {
    root: PathBuf,
    end: AppliedPosition,
}

impl StoredHighWaterMark {
    /// Reads the high-water mark of a database, or returns the reason why there is no usable one.
    pub fn read(root: &Path, store: &str, database: &Path) -> Result<Self, String> {
        let file = root.join(FILE);
        let text = match fs::read(&file) {
            Ok(text) => String::from_utf8_lossy(&text).into_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(format!("{} is missing", file.display()));
            }
            Err(error) => return Err(format!("{} cannot be read: {error}", file.display())),
        };

        let (prefix, end) =
            parse(&text).ok_or_else(|| format!("{} is malformed", file.display()))?;
        if prefix != format_prefix(store, database) {
            return Err(format!("{} belongs to another store or database", file.display()));
        }

        Ok(Self { root: root.to_owned(), end })
    }

    /// Describes the missing writes if the data ends before the high-water mark.
    pub(crate) fn describe_missing(&self, found: AppliedPosition) -> Option<String> {
        let AppliedPosition { record, position } = self.end;
        (found.record < record).then(|| {
            format!(
                "writes up to revision {} (record {record}) were acknowledged, but the data ends \
                 at revision {} (record {})",
                position.revision, found.position.revision, found.record
            )
        })
    }

    /// Fails if the data ends before the high-water mark. `corruption` describes any problem at the
    /// end of the log.
    pub(crate) fn check_no_loss(
        &self,
        database: &Path,
        found: AppliedPosition,
        corruption: Option<&str>,
    ) -> Result<(), OpenError> {
        let Some(mut detail) = self.describe_missing(found) else { return Ok(()) };

        if let Some(corruption) = corruption {
            detail += &format!(", and its log is corrupt ({corruption})");
        }
        Err(missing_writes_error(&self.root, database, &detail))
    }

    /// Returns the position of the last missing write, if any writes are missing.
    pub fn lost_until(&self, found: AppliedPosition) -> Option<Position> {
        (found.record < self.end.record).then_some(self.end.position)
    }
}

/// Returns the startup error for a database that lacks acknowledged writes.
pub(crate) fn missing_writes_error(root: &Path, database: &Path, detail: &str) -> OpenError {
    OpenError::Incomplete(format!(
        "acknowledged writes are missing from {}: {detail}. If files in its wal/ directory were \
         deleted, emptied or replaced, put the originals back. Otherwise, restore a backup. To \
         start without the missing writes, create the empty file {} and restart",
        database.display(),
        root.join(ACCEPT_LOSS_FILE).display()
    ))
}

/// Returns the startup error for a data directory that may lack acknowledged writes, because of the
/// missing file that `detail` describes.
pub(crate) fn incomplete_directory_error(root: &Path, detail: &str) -> OpenError {
    OpenError::Incomplete(format!(
        "{detail}, so acknowledged writes may be missing. If the data directory was copied, copy \
         it again. Otherwise, restore a backup. To start with the remaining data, create the empty \
         file {} and restart",
        root.join(ACCEPT_LOSS_FILE).display()
    ))
}

/// Returns the text before the final checksum line, or `None` if the checksum is missing or wrong.
pub(crate) fn checksummed_text(text: &str) -> Option<&str> {
    let (covered, sum) = text.rsplit_once("sum ")?;
    let sum = u32::from_str_radix(sum.trim_end(), 16).ok()?;
    (sum == crc32c::crc32c(covered.as_bytes())).then_some(covered)
}

/// Returns the constant start of the file and the position that the file records.
fn parse(text: &str) -> Option<(&str, AppliedPosition)> {
    let covered = checksummed_text(text)?;
    let (prefix, _) = covered.split_once("revision ")?;

    let revision = Revision(parse_field(covered, "revision ")?);
    let stamp = Timestamp::from_micros(parse_field(covered, "stamp ")?);
    let record = parse_field(covered, "record ")?;
    Some((prefix, AppliedPosition { record, position: Position { revision, stamp } }))
}

fn parse_field<T: FromStr>(text: &str, label: &str) -> Option<T> {
    text.lines().find_map(|line| line.strip_prefix(label))?.parse().ok()
}

/// Returns whether the operator has accepted the loss of writes.
pub(crate) fn accepts_loss(root: &Path) -> bool {
    root.join(ACCEPT_LOSS_FILE).exists()
}

/// Deletes the `ACCEPT_LOSS` file.
pub(crate) fn clear_accepted_loss(root: &Path) -> io::Result<()> {
    remove_if_exists(&root.join(ACCEPT_LOSS_FILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAR: AppliedPosition = AppliedPosition {
        record: 7,
        position: Position {
            revision: Revision(u64::MAX),
            stamp: Timestamp::from_micros(i64::MIN),
        },
    };

    #[test]
    fn high_water_mark_round_trips_with_constant_length() {
        let root = tempfile::TempDir::new().expect("a directory");
        let (root, database) = (root.path(), Path::new("/data/db-000001"));
        let mark = HighWaterMark::create(root, "1f", database, AppliedPosition::default())
            .expect("a mark");
        let length = fs::metadata(root.join(FILE)).expect("the file should exist").len();
        for end in [FAR, AppliedPosition::default()] {
            mark.advance(end);
            assert_eq!(
                StoredHighWaterMark::read(root, "1f", database),
                Ok(StoredHighWaterMark { root: root.to_owned(), end })
            );
            assert_eq!(fs::metadata(root.join(FILE)).expect("the file should exist").len(), length);
        }
        assert!(
            StoredHighWaterMark::read(root, "1e", database)
                .expect_err("another store")
                .contains("another store")
        );
        assert!(
            StoredHighWaterMark::read(root, "1f", Path::new("db-000002"))
                .expect_err("another database")
                .contains("another store or database")
        );
    }

    #[test]
    fn every_flipped_byte_is_detected() {
        let root = tempfile::TempDir::new().expect("a directory");
        HighWaterMark::create(root.path(), "1f", Path::new("db-000001"), FAR).expect("a mark");
        let intact = fs::read(root.path().join(FILE)).expect("readable");
        for index in 0..intact.len() {
            let mut bytes = intact.clone();
            bytes[index] ^= 2;
            fs::write(root.path().join(FILE), &bytes).expect("writable");
            assert!(
                StoredHighWaterMark::read(root.path(), "1f", Path::new("db-000001")).is_err(),
                "byte {index} was flipped"
            );
        }
    }
}
