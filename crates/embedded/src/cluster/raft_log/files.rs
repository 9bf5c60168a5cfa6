//! Reading the log's files, at any place and beside the thread that appends to them.

use std::{io, ops::Range};

use kvstore_types::{DecodeError, encoding::Reader as _};

use super::step::{FORMAT, RecordPlace, after};
use crate::{
    cluster::{
        codec::{self, EncodedEntry, take_values},
        raft_types::{Entry, LogId, Vote},
    },
    log::wal::{LogOffset, LogReader, Record},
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
    pub(super) fn read_all(&self, from: u64, take: &mut dyn FnMut(RecordPlace, LogRecord)) -> io::Result<()> {
        let (mut records, mut place, range) = (self.0.records(), LogOffset::default(), from..u64::MAX);
        while let Some((record, next)) = records.read(place, &mut |record| has_values_of(record, &range))? {
            let number = record.id.number;
            take(RecordPlace { place, number }, decode(record, &range).map_err(damaged)?);
            place = next;
        }
        Ok(())
    }

    /// The entries of a range, between two records. Where one was written several times, since it was truncated in between, the last one counts.
    pub(super) fn read(&self, range: &Range<u64>, (mut place, before): (LogOffset, Option<u64>)) -> io::Result<Vec<Entry>> {
        let (mut records, mut found) = (self.0.records(), Vec::new());
        while let Some((record, next)) = records.read(place, &mut |record| has_values_of(record, range))? {
            if before.is_some_and(|before| record.id.number >= before) {
                break;
            }
            for step in decode(record, range).map_err(damaged)?.steps {
                let next = after(step.previous.as_ref());
                found.retain(|entry: &Entry| entry.log_id.index < next);
                found.extend(step.entries);
            }
            place = next;
        }
        Ok(found)
    }
}

/// Whether a record has values of entries of this range.
fn has_values_of(record: &Record, range: &Range<u64>) -> bool {
    let mut any = false;
    let looked = each_step(&record.heads, |_, entry| {
        any |= entry.is_some_and(|entry| range.contains(&entry.id.index) && entry.values_len() > 0);
        Ok(())
    });
    // What is damaged is told by whoever decodes it.
    any && looked.is_ok()
}

fn decode(record: Record, range: &Range<u64>) -> Result<LogRecord, DecodeError> {
    let Record { heads, mut values, .. } = record;
    let has_values = !values.is_empty();
    let mut steps: Vec<WrittenStep> = Vec::new();
    let (vote, committed) = each_step(&heads, |previous, entry| {
        let Some(entry) = entry else {
            steps.push(WrittenStep { previous, ids: Vec::new(), entries: Vec::new() });
            return Ok(());
        };
        let step = steps.last_mut().ok_or(DecodeError::OutOfRange)?;
        step.ids.push(entry.id);
        if range.contains(&entry.id.index) {
            step.entries.push(entry.decode(&mut values)?);
        } else if has_values {
            take_values(&mut values, entry.values_len())?;
        }
        Ok(())
    })?;
    Ok(LogRecord { vote, committed, steps })
}

/// Goes through the steps of a record. Each begins with a call without an entry.
fn each_step<'a>(
    mut heads: &'a [u8],
    mut take: impl FnMut(Option<LogId>, Option<EncodedEntry<'a>>) -> Result<(), DecodeError>,
) -> Result<(Option<Vote>, Option<LogId>), DecodeError> {
    let heads = &mut heads;
    match heads.take_u8()? {
        FORMAT => {}
        other => return Err(DecodeError::UnknownFormat(other)),
    }
    let (vote, committed) = (codec::take_vote(heads)?, codec::take_log_id(heads)?);
    while !heads.is_empty() {
        let previous = codec::take_log_id(heads)?;
        take(previous, None)?;
        let (count, first) = (heads.take_varint()?, heads.take_varint()?);
        for index in first..first.saturating_add(count) {
            take(previous, Some(EncodedEntry::take(heads, index)?))?;
        }
    }
    Ok((vote, committed))
}
