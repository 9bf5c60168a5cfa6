//! Writing an export: entries to lines of JSON, on a thread that may wait for the disk.
//!
//! It writes in pieces that are whole: each ends with a line, and with a gzip member or a zstd frame where the file is compressed. What
//! counts as written is whole pieces, so that a file can be cut behind the last one and gone on with.

use std::{
    fs::File,
    io::{self, IsTerminal, Write},
    sync::Arc,
};

use anyhow::Context;
use kvstore_client::{ClientError, PageEntry, PageValue, RawPage};
use kvstore_types::Key;
use parking_lot::Mutex;

use super::{csv_layout::CsvLayout, line::write_compact, state::ExportCheckpoint};
use crate::{compression::Compression, escape::escape_json};

/// What a line holds of an entry.
pub(super) enum ExportFormat {
    /// What another store needs to have the same value under the same key.
    Values,
    /// The same, with documents that have line breaks on one line, and not as base64.
    CompactValues,
    /// All of it.
    Entries,
    /// The same as the first, as rows of CSV.
    Rows(CsvLayout),
}

/// Where the lines go.
pub(super) enum ExportTarget {
    File(File),
    Stdout(io::Stdout),
    Discard,
}

impl ExportTarget {
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::File(file) => file.write_all(bytes),
            Self::Stdout(stdout) => stdout.write_all(bytes),
            Self::Discard => Ok(()),
        }
    }
}

/// Lines are written when there are so many bytes of them.
const CHUNK_BYTES: usize = 256 << 10;
/// Where they are compressed, more of them make smaller files.
const COMPRESSED_CHUNK_BYTES: usize = 1 << 20;

/// Writes pages.
pub(super) struct ExportSink {
    target: ExportTarget,
    compression: Compression,
    format: Arc<ExportFormat>,
    checkpoint: Arc<Mutex<ExportCheckpoint>>,
    /// The lines go to a terminal, which nothing stored may steer.
    is_terminal: bool,
    /// Lines that are not written yet, and how many they are.
    lines: Vec<u8>,
    count: u64,
}

impl ExportSink {
    /// Appends at `reached`, and advances it after each piece.
    pub(super) fn new(
        target: ExportTarget,
        compression: Compression,
        format: ExportFormat,
        checkpoint: Arc<Mutex<ExportCheckpoint>>,
    ) -> Self {
        let is_terminal = matches!(&target, ExportTarget::Stdout(stdout) if stdout.is_terminal());
        let mut lines = Vec::new();
        if let ExportFormat::Rows(table) = &format
            && checkpoint.lock().file_bytes == 0
        {
            table.write_header(&mut lines);
        }
        Self {
            target,
            compression,
            format: Arc::new(format),
            is_terminal,
            checkpoint,
            lines,
            count: 0,
        }
    }

    /// Writes a page's entries.
    pub(super) fn write(mut self, page: &RawPage) -> anyhow::Result<Self> {
        match &*Arc::clone(&self.format) {
            ExportFormat::Entries => {
                let entries = page.entries()?;
                self.write_items(
                    entries.iter(),
                    |entry, lines| {
                        entry.write(lines);
                        Ok(())
                    },
                    PageEntry::key,
                )?;
            }
            ExportFormat::Values => {
                let values = page.values()?;
                self.write_items(
                    values.iter(),
                    |value, lines| {
                        value.write(lines);
                        Ok(())
                    },
                    PageValue::key,
                )?;
            }
            ExportFormat::CompactValues => self.write_converted(page, write_compact)?,
            ExportFormat::Rows(table) => {
                self.write_converted(page, |line, out| table.write_row(line, out))?
            }
        }
        Ok(self)
    }

    /// Writes what `convert` makes of each entry's line.
    fn write_converted(
        &mut self,
        page: &RawPage,
        convert: impl Fn(&[u8], &mut Vec<u8>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (values, mut line) = (page.values()?, Vec::new());
        let write = |value: &PageValue<'_>, lines: &mut Vec<u8>| {
            line.clear();
            value.write(&mut line);
            convert(&line, lines)
        };
        self.write_items(values.iter(), write, PageValue::key)
    }

    fn write_items<T>(
        &mut self,
        items: impl Iterator<Item = T>,
        mut write: impl FnMut(&T, &mut Vec<u8>) -> anyhow::Result<()>,
        key: impl Fn(&T) -> Result<Key, ClientError>,
    ) -> anyhow::Result<()> {
        let chunk_bytes = if self.compression == Compression::None {
            CHUNK_BYTES
        } else {
            COMPRESSED_CHUNK_BYTES
        };
        let mut last = None;
        for item in items {
            write(&item, &mut self.lines)?;
            if !matches!(*self.format, ExportFormat::Rows(_)) {
                self.lines.push(b'\n');
            }
            self.count += 1;
            last = if self.lines.len() < chunk_bytes {
                Some(item)
            } else {
                self.write_chunk(Some(&key(&item)?))?;
                None
            };
        }
        last.map_or(Ok(()), |item| self.write_chunk(Some(&key(&item)?)))
    }

    /// Writes the lines that there are. The last one has this key, unless it is a header.
    fn write_chunk(&mut self, last_key: Option<&Key>) -> anyhow::Result<()> {
        let written = match self.compression {
            Compression::None if self.is_terminal => {
                let escaped = escape_json(&String::from_utf8_lossy(&self.lines));
                self.target.write_all(escaped.as_bytes()).map(|()| self.lines.len())
            }
            Compression::None => self.target.write_all(&self.lines).map(|()| self.lines.len()),
            compression => compression.compress(&self.lines).and_then(|compressed| {
                self.target.write_all(&compressed).map(|()| compressed.len())
            }),
        };
        let file_bytes = written.context(WRITE_FAILED)? as u64;
        let mut checkpoint = self.checkpoint.lock();
        checkpoint.entries += self.count;
        checkpoint.bytes += self.lines.len() as u64;
        checkpoint.file_bytes += file_bytes;
        checkpoint.last_key = last_key.map(|key| key.as_str().to_owned());
        self.lines.clear();
        self.count = 0;
        Ok(())
    }

    /// Brings everything to the disk.
    pub(super) fn finish(mut self) -> anyhow::Result<()> {
        if !self.lines.is_empty() {
            self.write_chunk(None)?;
        }
        if self.checkpoint.lock().file_bytes == 0 && self.compression != Compression::None {
            // An empty file would be no compressed file.
            let empty = self.compression.compress(b"").and_then(|compressed| {
                self.target.write_all(&compressed).map(|()| compressed.len())
            });
            self.checkpoint.lock().file_bytes = empty.context(WRITE_FAILED)? as u64;
        }
        match self.target {
            ExportTarget::File(file) => match file.sync_all() {
                // A device or a pipe has nothing to bring anywhere.
                Err(error) if error.kind() != io::ErrorKind::InvalidInput => {
                    Err(error).context(WRITE_FAILED)
                }
                _ => Ok(()),
            },
            ExportTarget::Stdout(mut stdout) => stdout.flush().context(WRITE_FAILED),
            ExportTarget::Discard => Ok(()),
        }
    }
}

const WRITE_FAILED: &str = "the entries can't be written; make room, or export to another place";
