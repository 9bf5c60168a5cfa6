//! The source from which the change feed reads records that are not cached in memory.

use std::io;

use kvstore_types::FeedCursor;

use crate::log::wal::{LogOffset, LogReader, RawWalRecord, RecordReader};

/// A log that can be read at any position while it is being appended to.
pub trait ReadableLog: Send + Sync {
    /// Returns a new reader.
    fn records(&self) -> Box<dyn HistoryReader + '_>;

    /// Returns the offset of the record after `record`, if the log contains it. A log that is
    /// addressed by record number does not need offsets.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    fn offset_after(&self, _record: u64) -> io::Result<Option<LogOffset>> {
        Ok(Some(LogOffset::default()))
    }
}

/// Reads records, and is optimized for sequential access.
pub trait HistoryReader {
    /// Returns the record after a cursor and the offset that follows it, or `None` if the log does
    /// not contain that record. The values are loaded only if `wants_values` returns `true` for the
    /// record.
    ///
    /// # Errors
    /// Fails if the log cannot be read or is corrupt.
    fn record_after(
        &mut self,
        from: &FeedCursor,
        wants_values: &mut dyn FnMut(&RawWalRecord) -> bool,
    ) -> io::Result<Option<(RawWalRecord, LogOffset)>>;
}

impl ReadableLog for LogReader {
    fn records(&self) -> Box<dyn HistoryReader + '_> {
        Box::new(Self::records(self))
    }

    fn offset_after(&self, record: u64) -> io::Result<Option<LogOffset>> {
        Self::offset_after(self, record)
    }
}

impl HistoryReader for RecordReader<'_> {
    fn record_after(
        &mut self,
        from: &FeedCursor,
        wants_values: &mut dyn FnMut(&RawWalRecord) -> bool,
    ) -> io::Result<Option<(RawWalRecord, LogOffset)>> {
        let (segment, offset) = from.place;
        self.read(LogOffset { segment, offset }, wants_values)
    }
}
