//! The mark: how far acknowledged writes go, in a small file beside the database.
//!
//! A log that was deleted or emptied looks like one in which nothing has to be replayed. So each record is noted here before its writes are
//! answered, and data that end before the mark are refused. The file is never synced for a write: it can't be ahead of what is durable,
//! and after a power loss it may be behind.
//!
//! Its length never changes and is less than a sector's, so that it is overwritten as a whole.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Cursor, Write as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use kvstore_storage::{OpenError, Position};
use kvstore_types::{Revision, Timestamp};

use crate::disk::small_files::{remove_if_exists, write_atomically};

pub(crate) const FILE: &str = "MARK";
/// Made by the operator: the next start serves what is there, whatever is missing.
pub const ACCEPT_LOSS_FILE: &str = "ACCEPT_LOSS";
const FORMAT: &str = "kvstore mark 2";
const BYTES_MAX: usize = 512;

/// Where the data of a database end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AppliedPosition {
    /// The number of the last record. Unlike the position it moves with every one.
    pub record: u64,
    pub position: Position,
}

/// The mark of the database that is served.
pub struct HighWaterMark {
    file: File,
    /// What stays: the store and its database.
    prefix: String,
    failed: AtomicBool,
}

impl HighWaterMark {
    /// Begins to mark a database that ends there.
    pub fn create(
        root: &Path,
        store: &str,
        database: &Path,
        end: AppliedPosition,
    ) -> io::Result<Self> {
        let (path, prefix) =
            (root.join(FILE), format!("{FORMAT}\nstore {store}\ndatabase {}\n", name_of(database)));
        // Once, and synced: later a power loss leaves an older mark, and never half of one.
        write_atomically(
            &path,
            std::str::from_utf8(text(&prefix, end, &mut [0; BYTES_MAX])?)
                .map_err(io::Error::other)?,
        )?;
        Ok(Self {
            file: OpenOptions::new().write(true).open(path)?,
            prefix,
            failed: AtomicBool::new(false),
        })
    }

    /// Notes a record that is on disk, before anybody is told of it.
    pub fn advance(&self, end: AppliedPosition) {
        let written = text(&self.prefix, end, &mut [0; BYTES_MAX])
            .and_then(|text| self.file.write_all_at(text, 0));
        if let Err(error) = written
            && !self.failed.swap(true, Ordering::Relaxed)
        {
            log_write_failure(&error);
        }
    }
}

/// What an error means that keeps the mark from being written: the store can be served without it.
pub(crate) fn log_write_failure(error: &io::Error) {
    tracing::warn!(%error, "the mark can't be written: if log files are lost, the next start may not notice it");
}

/// The file's contents. All numbers have the same length, whatever they are.
fn text<'a>(
    prefix: &str,
    AppliedPosition { record, position }: AppliedPosition,
    out: &'a mut [u8],
) -> io::Result<&'a [u8]> {
    let mut writer = Cursor::new(&mut *out);
    let (revision, stamp) = (position.revision.0, position.stamp.as_micros());
    write!(writer, "{prefix}revision {revision:020}\nstamp {stamp:020}\nrecord {record:020}\n")?;
    let length = usize::try_from(writer.position()).unwrap_or(usize::MAX);
    let sum = crc32c::crc32c(writer.get_ref().get(..length).unwrap_or_default());
    writeln!(writer, "sum {sum:08x}")?;
    let length = usize::try_from(writer.position()).unwrap_or(usize::MAX);
    Ok(out.get(..length).unwrap_or_default())
}

fn name_of(database: &Path) -> String {
    database.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// What a mark says that was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredHighWaterMark {
    root: PathBuf,
    end: AppliedPosition,
}

impl StoredHighWaterMark {
    /// Reads the mark of a database; the reason where there is none that can be used.
    pub fn read(root: &Path, store: &str, database: &Path) -> Result<Self, String> {
        let file = root.join(FILE);
        let text = match fs::read(&file) {
            Ok(text) => String::from_utf8_lossy(&text).into_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(format!("{} is missing", file.display()));
            }
            Err(error) => return Err(format!("{} can't be read: {error}", file.display())),
        };
        let (prefix, end) = parse(&text).ok_or_else(|| format!("{} is garbled", file.display()))?;
        if prefix != format!("{FORMAT}\nstore {store}\ndatabase {}\n", name_of(database)) {
            return Err(format!("{} is of another store or database", file.display()));
        }
        Ok(Self { root: root.to_owned(), end })
    }

    /// Says what is missing where data end before the mark.
    pub(crate) fn describe_missing(&self, found: AppliedPosition) -> Option<String> {
        let AppliedPosition { record, position } = self.end;
        (found.record < record).then(|| {
            format!(
                "writes up to revision {} (record {record}) were acknowledged, and the data end at revision {} (record {})",
                position.revision, found.position.revision, found.record
            )
        })
    }

    /// Refuses data that end before the mark. `damage` is what is known of the log's end.
    pub(crate) fn check_no_loss(
        &self,
        database: &Path,
        found: AppliedPosition,
        corruption: Option<&str>,
    ) -> Result<(), OpenError> {
        let corruption = corruption
            .map_or(String::new(), |corruption| format!(", and its log is damaged ({corruption})"));
        self.describe_missing(found).map_or(Ok(()), |describe_missing| {
            Err(missing_writes_error(
                &self.root,
                database,
                &format!("{describe_missing}{corruption}"),
            ))
        })
    }

    /// Where the missing writes ended, if any are missing.
    pub fn lost_until(&self, found: AppliedPosition) -> Option<Position> {
        (found.record < self.end.record).then_some(self.end.position)
    }
}

/// What to say of data that are not all there.
pub(crate) fn missing_writes_error(root: &Path, database: &Path, detail: &str) -> OpenError {
    OpenError::Incomplete(format!(
        "acknowledged writes are missing from {}: {detail}. If files in its folder wal/ were deleted, emptied or replaced, put them back; else \
         restore a backup. To serve without the missing writes, make an empty file {} and start again",
        database.display(),
        root.join(ACCEPT_LOSS_FILE).display()
    ))
}

fn parse(text: &str) -> Option<(&str, AppliedPosition)> {
    let (covered, sum) = text.split_at_checked(text.rfind("sum ")?)?;
    let sum = u32::from_str_radix(sum.strip_prefix("sum ")?.trim_end(), 16).ok()?;
    if sum != crc32c::crc32c(covered.as_bytes()) {
        return None;
    }
    let (prefix, _) = covered.split_at_checked(covered.find("revision ")?)?;
    let field = |name: &str| covered.lines().find_map(|line| line.strip_prefix(name));
    let position = Position {
        revision: Revision(field("revision ")?.parse().ok()?),
        stamp: Timestamp::from_micros(field("stamp ")?.parse().ok()?),
    };
    Some((prefix, AppliedPosition { record: field("record ")?.parse().ok()?, position }))
}

/// Whether the operator accepted that writes are missing.
pub(crate) fn accepts_loss(root: &Path) -> bool {
    root.join(ACCEPT_LOSS_FILE).exists()
}

/// Removes the acceptance, and the mark that is ahead of the data: where no new one can be written, it would have the next start refused.
pub(crate) fn clear_accepted_loss(root: &Path) -> io::Result<()> {
    remove_if_exists(&root.join(ACCEPT_LOSS_FILE))?;
    remove_if_exists(&root.join(FILE))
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
        let length = fs::metadata(root.join(FILE)).expect("it is there").len();
        for end in [FAR, AppliedPosition::default()] {
            mark.advance(end);
            assert_eq!(
                StoredHighWaterMark::read(root, "1f", database),
                Ok(StoredHighWaterMark { root: root.to_owned(), end })
            );
            assert_eq!(fs::metadata(root.join(FILE)).expect("it is there").len(), length);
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
