//! `History`: where the feed reads records that are not in memory.

use std::io;

use kvstore_types::FeedCursor;

use crate::log::wal::{LogOffset, LogReader, Record, RecordReader};

/// A log that can be read at any place, beside whoever appends to it.
pub trait History: Send + Sync {
    /// Begins to read.
    fn records(&self) -> Box<dyn HistoryReader + '_>;

    /// Where the successor of a record begins, if the log has it. A log that is read by numbers needs no offset.
    ///
    /// # Errors
    /// The log can't be read.
    fn offset_after(&self, _record: u64) -> io::Result<Option<LogOffset>> {
        Ok(Some(LogOffset::default()))
    }
}

/// Reads records, mostly one after the other.
pub trait HistoryReader {
    /// The record after a place, and the place after it. It has its values only if they are wanted by who sees the rest of it. `None` where there
    /// is no such record, or not any more.
    ///
    /// # Errors
    /// The log can't be read, or is damaged.
    fn record_after(
        &mut self,
        from: &FeedCursor,
        wants_values: &mut dyn FnMut(&Record) -> bool,
    ) -> io::Result<Option<(Record, LogOffset)>>;
}

impl History for LogReader {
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
        wants_values: &mut dyn FnMut(&Record) -> bool,
    ) -> io::Result<Option<(Record, LogOffset)>> {
        self.read(LogOffset { segment: from.place.0, offset: from.place.1 }, wants_values)
    }
}
