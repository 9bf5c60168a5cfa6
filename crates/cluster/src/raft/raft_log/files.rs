//! Reading the log's files, at any place and beside the thread that appends to them.

use std::{io, ops::Range};

use kvstore_embedded::replication::{LogOffset, LogReader, Record};
use kvstore_types::{DecodeError, encoding::Reader as _};
use openraft::LogIdOptionExt as _;

use super::step::{FORMAT, RecordPlace};
use crate::raft::{
    codec::{self, EncodedEntry, take_values},
    raft_types::{Entry, LogId, Vote},
};

pub(super) struct Files(LogReader);

/// A record of the write-ahead log, with the entries that were asked for.
pub(super) struct LogRecord {
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    pub(super) steps: Vec<WrittenStep>,
}

pub(super) struct WrittenStep {
    pub(super) previous: Option<LogId>,
    /// All entries.
    pub(super) ids: Vec<LogId>,
    /// Those that were asked for.
    pub(super) entries: Vec<Entry>,
}

fn damaged(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl Files {
    pub(super) const fn new(reader: LogReader) -> Self {
        Self(reader)
    }

    /// Gives all records with their places, and of the entries those from this index on.
    pub(super) fn read_all(
        &self,
        from: u64,
        take: &mut dyn FnMut(RecordPlace, LogRecord),
    ) -> io::Result<()> {
        let (mut records, mut place, range) =
            (self.0.records(), LogOffset::default(), from..u64::MAX);
        while let Some((record, next)) =
            records.read(place, &mut |record| has_values_of(record, &range))?
        {
            let number = record.id.number;
            take(RecordPlace { place, number }, decode(&record, &range).map_err(damaged)?);
            place = next;
        }
        Ok(())
    }

    /// The entries of a range, between two records. Where one was written several times, since it was truncated in between, the last one counts.
    pub(super) fn read(
        &self,
        range: &Range<u64>,
        (mut place, before): (LogOffset, Option<u64>),
    ) -> io::Result<Vec<Entry>> {
        let (mut records, mut found) = (self.0.records(), Vec::new());
        while let Some((record, next)) =
            records.read(place, &mut |record| has_values_of(record, range))?
        {
            if before.is_some_and(|before| record.id.number >= before) {
                break;
            }
            for step in decode(&record, range).map_err(damaged)?.steps {
                let next = step.previous.next_index();
                found.retain(|entry: &Entry| entry.log_id.index < next);
                found.extend(step.entries);
            }
            place = next;
        }
        Ok(found)
    }
}

/// Whether a record has values of entries of this range. Decoding it without its values fails exactly in that case, or if it is corrupt.
fn has_values_of(record: &Record, range: &Range<u64>) -> bool {
    decode(record, range).is_err()
}

fn decode(record: &Record, range: &Range<u64>) -> Result<LogRecord, DecodeError> {
    let (heads, mut values) = (&mut &record.heads[..], record.values.clone());
    match heads.take_u8()? {
        FORMAT => {}
        other => return Err(DecodeError::UnknownFormat(other)),
    }
    let mut decoded = LogRecord {
        vote: codec::take_vote(heads)?,
        committed: codec::take_log_id(heads)?,
        steps: Vec::new(),
    };
    while !heads.is_empty() {
        let mut step = WrittenStep {
            previous: codec::take_log_id(heads)?,
            ids: Vec::new(),
            entries: Vec::new(),
        };
        let (count, first) = (heads.take_varint()?, heads.take_varint()?);
        for index in first..first.saturating_add(count) {
            let entry = EncodedEntry::take(heads, index)?;
            step.ids.push(entry.id);
            if range.contains(&index) {
                step.entries.push(entry.decode(&mut values)?);
            } else if !record.values.is_empty() {
                take_values(&mut values, entry.values_len())?;
            }
        }
        decoded.steps.push(step);
    }
    Ok(decoded)
}
