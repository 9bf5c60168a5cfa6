//! Reads entries of the Raft log, from its cache if possible and otherwise from its files.

use std::{io, ops::Range};

use kvstore_embedded::replication::deliberate_bug;

use super::{RaftLog, contents::LogContents};
use crate::raft_types::RaftLogEntry;

impl RaftLog {
    /// Reads one chunk of entries from the start of `range`.
    ///
    /// # Errors
    /// Fails if the range starts before the log ([`is_purged`]) or the files cannot be read.
    pub(crate) fn read_chunk(&self, range: Range<u64>) -> io::Result<Vec<RaftLogEntry>> {
        let contents = self.contents();
        let start = if deliberate_bug::is_enabled("starts-with-a-hole") {
            range.start.max(contents.first())
        } else {
            range.start
        };
        let end = range.end.min(contents.chunk_end(start));
        drop(contents);

        self.read(&(start..end))
    }

    /// Reads the existing entries in `range` from memory and from the files. Blocks if it has to
    /// read the files.
    ///
    /// # Errors
    /// Fails if the range starts before the log ([`is_purged`]) or the files cannot be read.
    pub(super) fn read(&self, range: &Range<u64>) -> io::Result<Vec<RaftLogEntry>> {
        let contents = self.contents();
        check_start(&contents, range)?;

        let (in_files, recent) = contents.read_recent(range);
        if in_files.is_empty() {
            return Ok(recent);
        }

        let span = contents.locate(&in_files);
        drop(contents);
        let Some(span) = span else { return Err(self.missing_entries_error(range, &in_files)) };

        let mut entries = self.0.files.read(&in_files, span)?;
        if entries.len() as u64 != in_files.end - in_files.start {
            return Err(self.missing_entries_error(range, &in_files));
        }

        entries.extend(recent);
        Ok(entries)
    }

    /// Returns the error for a read of `range` that did not find all entries of `in_files`. The
    /// caller must not hold the lock.
    fn missing_entries_error(&self, range: &Range<u64>, in_files: &Range<u64>) -> io::Error {
        // A file may have been deleted while the lock was released.
        if let Err(purged) = check_start(&self.contents(), range) {
            return purged;
        }

        io::Error::other(format!(
            "entries {} to {} are missing from the log files",
            in_files.start,
            in_files.end - 1
        ))
    }
}

/// Fails if `range` asks for entries before the start of the log.
fn check_start(contents: &LogContents, range: &Range<u64>) -> io::Result<()> {
    let first = contents.first();
    if range.start < first && !range.is_empty() {
        Err(io::Error::other(EntryPurgedError { first, wanted: range.start }))
    } else {
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
#[error("entry {wanted} is needed, but the log starts at entry {first}")]
struct EntryPurgedError {
    first: u64,
    wanted: u64,
}

/// Returns whether a read failed because it started before the first entry of the log.
pub(crate) fn is_purged(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|error| error.is::<EntryPurgedError>())
}
