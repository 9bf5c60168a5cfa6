//! Checks that the files of the Raft log are intact, at startup and for `kvstore check`.

use std::{io, path::Path};

use kvstore_embedded::replication::{AppliedPosition, LogReader, StoredHighWaterMark, WalRecovery};
use openraft::LogIdOptionExt as _;

use super::{contents::LogContents, files::LogFiles};
use crate::raft_types::LogId;

/// Every entry is decoded in order to verify it, but none is cached.
const NO_CACHE_BYTES: u64 = 0;

/// Verifies the log of a stopped node without modifying it, and returns the number of entries.
/// `applied` is the last entry that was flushed to the storage engine.
///
/// # Errors
/// Fails if the log is corrupt or unreadable, or if there is a gap between `applied` and its first
/// entry.
pub(crate) fn check(dir: &Path, identity: &str, applied: Option<&LogId>) -> io::Result<u64> {
    verify_and_find_end(dir, identity)?;
    // A node that has started has a high-water mark, even if its log is empty.
    StoredHighWaterMark::read(dir, identity, dir).map_err(corrupt)?;

    let files = LogFiles::new(LogReader::new(dir, identity));
    let contents = LogContents::read(&files, None, NO_CACHE_BYTES)?;

    let (first, end) = contents.range();
    let applied_end = applied.copied().next_index();
    if first > applied_end {
        return Err(corrupt(format!(
            "the log starts at entry {first}, but the stored data ends before entry {applied_end}"
        )));
    }
    Ok(end - first)
}

/// Checks that a log is intact and finds its end. A node that has lost an entry or its vote would
/// violate Raft's safety guarantees, so it must not start. An operator can accept such a loss for a
/// standalone node, but not for a cluster node.
pub(super) fn verify_and_find_end(
    dir: &Path,
    identity: &str,
) -> io::Result<(WalRecovery, AppliedPosition)> {
    let recovery = WalRecovery::read_all(dir, identity)?;
    // Corruption at the very end may be a write that a crash interrupted before it was synced.
    if let Some(corruption) =
        recovery.corruption().filter(|corruption| corruption.has_later_records)
    {
        return Err(corrupt(corruption.to_string()));
    }

    let (last, _) = recovery.last();
    let reached = AppliedPosition { record: last.number, ..AppliedPosition::default() };

    // The high-water mark is a separate file that records how far the log once reached.
    let is_empty = last.number == 0;
    match StoredHighWaterMark::read(dir, identity, dir) {
        Ok(stored) if stored.lost_until(reached).is_some() => Err(corrupt(
            "the log is missing entries that this node has acknowledged to other nodes".to_owned(),
        )),
        Ok(_) => Ok((recovery, reached)),
        // A new log does not have that file yet.
        Err(_) if is_empty => Ok((recovery, reached)),
        Err(reason) => Err(corrupt(reason)),
    }
}

fn corrupt(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
