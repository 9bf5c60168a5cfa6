//! Reads the log at any position, concurrently with appends.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use super::{
    reader::{RawWalRecord, RecordError, SegmentReader, first_number},
    segment::{self, FIRST_RECORD, SegmentName},
};

/// A position in the log at which a record starts or would start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogOffset {
    /// The segment number.
    pub segment: u64,
    pub offset: u64,
}

/// Reads the log of one database.
pub struct LogReader {
    dir: PathBuf,
    store: String,
    /// The number of attempts to open a segment.
    #[cfg(test)]
    pub(crate) opened: std::sync::atomic::AtomicUsize,
}

impl LogReader {
    pub fn new(dir: &Path, store: &str) -> Self {
        Self {
            dir: dir.to_owned(),
            store: store.to_owned(),
            #[cfg(test)]
            opened: Default::default(),
        }
    }

    /// Returns a reader for the records that are currently in the log.
    pub const fn records(&self) -> RecordReader<'_> {
        RecordReader { log: self, segment: None }
    }

    /// Returns the offset of the record after `record`, if the log contains it. This scans the
    /// headers of one segment.
    pub(crate) fn offset_after(&self, record: u64) -> io::Result<Option<LogOffset>> {
        let wanted = record + 1;
        let Some((name, first)) = self.find_segment(wanted)? else { return Ok(None) };
        let Some(mut reader) = self.open(&name, FIRST_RECORD)? else { return Ok(None) };

        for _ in first..wanted {
            let skipped = reader.next_without_values()?;
            if skipped.is_err() {
                return Ok(None);
            }
        }
        Ok(Some(LogOffset { segment: name.number, offset: reader.offset() }))
    }

    /// Returns the last segment that starts at or before `record`, and its first record's number.
    fn find_segment(&self, record: u64) -> io::Result<Option<(SegmentName, u64)>> {
        for name in segment::list(&self.dir, &self.store)?.into_iter().rev() {
            match first_number(&name) {
                Ok(Some(first)) if first <= record => return Ok(Some((name, first))),
                // The segment starts too late or has no readable record.
                Ok(_) => {}
                // The segment was purged concurrently.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Opens a segment at `offset`. Returns `None` if the segment does not exist, as after a purge.
    fn open(&self, name: &SegmentName, offset: u64) -> io::Result<Option<SegmentReader>> {
        #[cfg(test)]
        self.opened.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        match SegmentReader::open_at(name, offset) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some),
        }
    }
}

/// Reads records and keeps the current segment open, which makes sequential reads cheap.
pub struct RecordReader<'a> {
    log: &'a LogReader,
    segment: Option<(SegmentName, SegmentReader)>,
}

impl RecordReader<'_> {
    /// Returns the record at `position` and the offset after it, or `None` if there is no such
    /// record. If the segment ends at `position`, returns the first record of the next segment. The
    /// values are loaded only if `wants_values` returns `true` for the record.
    pub fn read(
        &mut self,
        position: LogOffset,
        wants_values: &mut dyn FnMut(&RawWalRecord) -> bool,
    ) -> io::Result<Option<(RawWalRecord, LogOffset)>> {
        let name = SegmentName::new(&self.log.dir, &self.log.store, position.segment);
        if let Some(found) = self.read_at(name, position.offset, wants_values)? {
            return Ok(Some(found));
        }

        let segments = segment::list(&self.log.dir, &self.log.store)?;
        match segments.into_iter().find(|name| name.number > position.segment) {
            Some(next) => self.read_at(next, FIRST_RECORD, wants_values),
            None => Ok(None),
        }
    }

    fn read_at(
        &mut self,
        name: SegmentName,
        offset: u64,
        wants_values: &mut dyn FnMut(&RawWalRecord) -> bool,
    ) -> io::Result<Option<(RawWalRecord, LogOffset)>> {
        // A reader is unusable after an error, so it is put back only after a successful read.
        let opened = match self.segment.take() {
            Some((open_name, mut reader)) if open_name == name => {
                reader.seek(offset)?;
                Some(reader)
            }
            _ => self.log.open(&name, offset)?,
        };
        let Some(mut reader) = opened else { return Ok(None) };

        match reader.next_with(wants_values)? {
            Ok(record) => {
                let next = LogOffset { segment: name.number, offset: reader.offset() };
                self.segment = Some((name, reader));
                Ok(Some((record, next)))
            }
            // An offset that was never valid also produces these errors.
            Err(RecordError::NoRecord | RecordError::CorruptHeader) => Ok(None),
            Err(error) => Err(io::Error::new(
                ErrorKind::InvalidData,
                format!("{} at offset {offset}: {error}", name.path.display()),
            )),
        }
    }
}
