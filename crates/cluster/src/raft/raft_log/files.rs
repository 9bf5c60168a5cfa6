//! Reads the log files at any offset, concurrently with the thread that appends to them.

use std::{io, ops::Range};

use kvstore_embedded::replication::{LogOffset, LogReader, RawWalRecord};
use kvstore_types::{DecodeError, encoding::Reader as _};
use openraft::LogIdOptionExt as _;

use super::update::{FORMAT, RecordLocation};
use crate::raft::{
    codec::{self, EncodedEntry, take_values},
    raft_types::{LogId, RaftLogEntry, RaftVote},
};

pub(super) struct LogFiles(LogReader);

/// A decoded write-ahead log record. Only the requested entries are decoded in full.
pub(super) struct RaftLogRecord {
    pub(super) vote: Option<RaftVote>,
    pub(super) committed: Option<LogId>,
    pub(super) updates: Vec<StoredUpdate>,
}

pub(super) struct StoredUpdate {
    pub(super) previous: Option<LogId>,
    /// The IDs of all entries in the update.
    pub(super) ids: Vec<LogId>,
    /// The requested entries.
    pub(super) entries: Vec<RaftLogEntry>,
}

fn corrupt(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl LogFiles {
    pub(super) const fn new(reader: LogReader) -> Self {
        Self(reader)
    }

    /// Passes every record and its location to `visit`. Only the entries at or after index `from`
    /// are decoded.
    pub(super) fn read_all(
        &self,
        from: u64,
        visit: &mut dyn FnMut(RecordLocation, RaftLogRecord),
    ) -> io::Result<()> {
        let (mut records, mut offset, range) =
            (self.0.records(), LogOffset::default(), from..u64::MAX);
        while let Some((record, next)) =
            records.read(offset, &mut |record| has_values_of(record, &range))?
        {
            let number = record.id.number;
            visit(
                RecordLocation { start: offset, number },
                decode(&record, &range).map_err(corrupt)?,
            );
            offset = next;
        }
        Ok(())
    }

    /// Reads the entries of `range` from the records between `offset` and record number `before`.
    /// If an index was written more than once because the log was truncated, the last entry wins.
    pub(super) fn read(
        &self,
        range: &Range<u64>,
        (mut offset, before): (LogOffset, Option<u64>),
    ) -> io::Result<Vec<RaftLogEntry>> {
        let (mut records, mut found) = (self.0.records(), Vec::new());
        while let Some((record, next)) =
            records.read(offset, &mut |record| has_values_of(record, range))?
        {
            if before.is_some_and(|before| record.id.number >= before) {
                break;
            }

            for update in decode(&record, range).map_err(corrupt)?.updates {
                let next = update.previous.next_index();
                found.retain(|entry: &RaftLogEntry| entry.log_id.index < next);
                found.extend(update.entries);
            }
            offset = next;
        }
        Ok(found)
    }
}

/// Returns whether a record's values must be loaded to read the entries in `range`. It finds out by
/// decoding the record without its values, which fails only if one of those entries has values or
/// the record is corrupt.
fn has_values_of(record: &RawWalRecord, range: &Range<u64>) -> bool {
    decode(record, range).is_err()
}

fn decode(record: &RawWalRecord, range: &Range<u64>) -> Result<RaftLogRecord, DecodeError> {
    let (headers, mut values) = (&mut &record.entry_headers[..], record.values.clone());
    match headers.take_u8()? {
        FORMAT => {}
        other => return Err(DecodeError::UnknownFormat(other)),
    }
    let mut decoded = RaftLogRecord {
        vote: codec::take_vote(headers)?,
        committed: codec::take_log_id(headers)?,
        updates: Vec::new(),
    };
    while !headers.is_empty() {
        let mut update = StoredUpdate {
            previous: codec::take_log_id(headers)?,
            ids: Vec::new(),
            entries: Vec::new(),
        };
        let (count, first) = (headers.take_varint()?, headers.take_varint()?);
        for index in first..first.saturating_add(count) {
            let entry = EncodedEntry::take(headers, index)?;
            update.ids.push(entry.id);
            if range.contains(&index) {
                update.entries.push(entry.decode(&mut values)?);
            } else if !record.values.is_empty() {
                take_values(&mut values, entry.values_len())?;
            }
        }
        decoded.updates.push(update);
    }
    Ok(decoded)
}
