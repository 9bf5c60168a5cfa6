//! Reads consecutive log records for the archiver, through the change feed.
//!
//! The archiver identifies records by their archive IDs (`ids.rs`). The error `Purged` means that
//! the next record is gone or belongs to another history.

use bytes::Bytes;
use kvstore_storage::{EngineError, LogRecord, Position};
use kvstore_types::FeedCursor;
use parking_lot::Mutex;

use super::ids::ArchiveIds;
use crate::log::{
    change_feed::{
        ChangeFeed,
        history::{HistoryReader, ReadableLog},
    },
    commit_record::CommitRecord,
    wal::{LogOffset, RawWalRecord, RecordId},
};

/// The approximate memory overhead of a record, excluding its headers and values.
const RECORD_OVERHEAD_BYTES: u64 = 128;

#[derive(Default)]
pub(super) struct ArchiveReader {
    /// Where the last read started and ended. The next read usually starts at one of them.
    recent_places: Mutex<Vec<LogPlace>>,
}

/// A place between two records of the log.
#[derive(Clone, Copy)]
struct LogPlace {
    /// The archive ID of the record before this place.
    after: RecordId,
    offset: LogOffset,
}

impl ArchiveReader {
    /// Returns about `bytes_max` of the records that follow `after`. They all have the same
    /// incarnation. At least one record is returned, unless `after` is the last one.
    pub(super) fn read_after(
        &self,
        feed: &ChangeFeed,
        ids: ArchiveIds,
        after: RecordId,
        bytes_max: u64,
    ) -> Result<Vec<LogRecord>, EngineError> {
        let (history, readable) = feed.history();
        let end = ids.before_cursor(readable.end);
        if after == end {
            return Ok(Vec::new());
        }
        let has_readable_successor = (readable.after..end.number).contains(&after.number);
        if !has_readable_successor {
            return Err(EngineError::Purged);
        }

        let start = self.locate(history, after)?;
        let mut reader = history.records();
        let (first, mut place) = read_successor(&mut *reader, ids, start)?;
        let mut bytes = memory_bytes(&first);
        let mut records = vec![to_log_record(place.after, first)?];

        while place.after.number < end.number && bytes < bytes_max {
            // After an error, return the records read so far. The next call will report the error.
            let Ok((record, next_place)) = read_successor(&mut *reader, ids, place) else { break };
            if next_place.after.incarnation != place.after.incarnation {
                break;
            }

            bytes += memory_bytes(&record);
            records.push(to_log_record(next_place.after, record)?);
            place = next_place;
        }

        *self.recent_places.lock() = vec![start, place];
        Ok(records)
    }

    /// Finds the place after a record, without searching the log if the last read has passed it.
    fn locate(&self, history: &dyn ReadableLog, after: RecordId) -> Result<LogPlace, EngineError> {
        let recent = self.recent_places.lock().iter().find(|place| place.after == after).copied();
        if let Some(place) = recent {
            return Ok(place);
        }

        let offset = history.offset_after(after.number)?.ok_or(EngineError::Purged)?;
        Ok(LogPlace { after, offset })
    }
}

/// Reads the record at `place`, and returns it with the place that follows it.
fn read_successor(
    reader: &mut dyn HistoryReader,
    ids: ArchiveIds,
    LogPlace { after, offset }: LogPlace,
) -> Result<(RawWalRecord, LogPlace), EngineError> {
    let cursor = FeedCursor {
        record: after.number,
        place: (offset.segment, offset.offset),
        ..FeedCursor::default()
    };
    let (record, next_offset) =
        reader.record_after(&cursor, &mut always_load_values)?.ok_or(EngineError::Purged)?;

    // A different history can reuse a record number, so the incarnation must match too.
    let predecessor = RecordId { incarnation: record.predecessor_incarnation, ..after };
    let is_successor = record.id.number == after.number + 1 && ids.of(predecessor) == after;
    if !is_successor {
        return Err(EngineError::Purged);
    }

    let next_place = LogPlace { after: ids.of(record.id), offset: next_offset };
    Ok((record, next_place))
}

const fn always_load_values(_record: &RawWalRecord) -> bool {
    true
}

fn memory_bytes(record: &RawWalRecord) -> u64 {
    RECORD_OVERHEAD_BYTES + record.entry_headers.len() as u64 + record.values_len
}

fn to_log_record(
    id: RecordId,
    RawWalRecord { entry_headers: headers, values, .. }: RawWalRecord,
) -> Result<LogRecord, EngineError> {
    let position = CommitRecord::position_from_headers(&headers)?;
    // In a cluster, a log entry that changed no data appears as an empty record without a position.
    if position == Position::default() && CommitRecord::decode_headers(&headers)?.is_empty() {
        return Ok(LogRecord { id, position: None, headers: Bytes::new(), values });
    }
    Ok(LogRecord { id, position: Some(position), headers, values })
}
