//! Reads the log files at any offset, concurrently with the thread that appends to them.
//!
//! The [parent module](super) describes records and updates. The reader always loads a record's
//! headers, which describe all of its updates and entries, and then asks `needs_values` whether to
//! load the values too, because they can be large.
//!
//! ```text
//! headers  format, vote, ID of the last committed entry, updates until the end of the headers
//! update   ID of the previous entry, number of entries, index of the first entry, entries
//! values   the values of all entries, in the order of the entries
//! ```

use std::{io, ops::Range};

use bytes::Bytes;
use kvstore_embedded::replication::{LogOffset, LogReader, RawWalRecord};
use kvstore_types::{DecodeError, encoding::Reader as _};
use openraft::LogIdOptionExt as _;

use super::update::{FORMAT, RecordLocation, RecordSpan};
use crate::raft_types::{
    LogId, RaftLogEntry, RaftVote,
    codec::{self, EncodedEntry, entry_indexes, take_values},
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
        let mut records = self.0.records();
        let mut offset = LogOffset::default();
        let range = from..u64::MAX;

        while let Some((record, next)) =
            records.read(offset, &mut |record| needs_values(record, &range))?
        {
            let location = RecordLocation { start: offset, number: record.id.number };
            let decoded = decode(&record, &range).map_err(corrupt)?;
            visit(location, decoded);
            offset = next;
        }
        Ok(())
    }

    /// Reads the entries of `range` from the records of `span`. The span starts at the file offset
    /// `start`, and ends before the record with the number `before` or at the end of the log. If an
    /// index was written more than once because the log was truncated, the last entry wins.
    pub(super) fn read(
        &self,
        range: &Range<u64>,
        span: RecordSpan,
    ) -> io::Result<Vec<RaftLogEntry>> {
        let mut records = self.0.records();
        let mut offset = span.start;
        let mut found = Vec::new();

        while let Some((record, next)) =
            records.read(offset, &mut |record| needs_values(record, range))?
        {
            if span.before.is_some_and(|before| record.id.number >= before) {
                break;
            }

            for update in decode(&record, range).map_err(corrupt)?.updates {
                let first_replaced = update.previous.next_index();
                found.retain(|entry: &RaftLogEntry| entry.log_id.index < first_replaced);
                found.extend(update.entries);
            }
            offset = next;
        }
        Ok(found)
    }
}

/// Returns whether a record's values must be loaded to read the entries in `range`.
///
/// `record.values` is still empty at this point, so a trial decoding fails exactly if a requested
/// entry has values or the record is corrupt. Answering yes for a corrupt record hides nothing,
/// because the caller decodes the record again with its values and then reports the error.
fn needs_values(record: &RawWalRecord, range: &Range<u64>) -> bool {
    decode(record, range).is_err()
}

fn decode(record: &RawWalRecord, range: &Range<u64>) -> Result<RaftLogRecord, DecodeError> {
    let headers = &mut &record.entry_headers[..];
    let format = headers.take_u8()?;
    if format != FORMAT {
        return Err(DecodeError::UnknownFormat(format));
    }

    let vote = codec::take_vote(headers)?;
    let committed = codec::take_log_id(headers)?;

    let mut values = record.values.clone();
    let mut updates = Vec::new();
    while !headers.is_empty() {
        updates.push(take_update(record, headers, &mut values, range)?);
    }
    Ok(RaftLogRecord { vote, committed, updates })
}

/// Reads the next update from `headers` and `values`, which are the unread parts of `record`. Only
/// the entries in `range` are decoded in full.
fn take_update(
    record: &RawWalRecord,
    headers: &mut &[u8],
    values: &mut Bytes,
    range: &Range<u64>,
) -> Result<StoredUpdate, DecodeError> {
    let previous = codec::take_log_id(headers)?;
    let count = headers.take_varint()?;
    let first = headers.take_varint()?;

    let mut update = StoredUpdate { previous, ids: Vec::new(), entries: Vec::new() };
    for index in entry_indexes(first, count)? {
        let entry = EncodedEntry::take(headers, index)?;
        update.ids.push(entry.id);

        if range.contains(&index) {
            update.entries.push(entry.decode(values)?);
        } else if !record.values.is_empty() {
            // There are only values to skip if they were loaded (see `needs_values`).
            take_values(values, entry.values_len())?;
        }
    }
    Ok(update)
}

#[cfg(test)]
mod tests {
    use kvstore_storage::RecordId;
    use kvstore_types::encoding::Writer as _;

    use super::*;

    #[test]
    fn update_whose_indexes_overflow_is_corrupt() {
        let entry_headers = codec::encoded(|out| {
            out.push(FORMAT);
            codec::put_vote(out, None);
            codec::put_log_id(out, None);

            // The update claims to have one entry, at the largest index.
            codec::put_log_id(out, None);
            out.put_varint(1);
            out.put_varint(u64::MAX);
        });
        let record = RawWalRecord {
            id: RecordId { number: 1, incarnation: 1 },
            predecessor_incarnation: 0,
            entry_headers,
            values: Bytes::new(),
            values_len: 0,
        };

        assert_eq!(decode(&record, &(0..u64::MAX)).err(), Some(DecodeError::OutOfRange));
    }
}
