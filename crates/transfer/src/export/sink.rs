//! Formats and writes the exported entries on a blocking thread.
//!
//! The output is written in self-contained chunks. Each chunk ends at a line boundary and, if the
//! file is compressed, is a complete gzip member or zstd frame. The checkpoint only covers complete
//! chunks, so the file can be truncated to the checkpoint and resumed.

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

/// The output format of an entry.
pub(super) enum ExportEntryFormat {
    /// NDJSON with the fields needed to store the same value under the same key in another store.
    Values,
    /// Like `Values`, but multi-line documents are written on one line instead of as base64.
    CompactValues,
    /// NDJSON with all metadata.
    WithMetadata,
    /// CSV with the same fields as `Values`.
    Csv(CsvLayout),
}

/// The destination of the output.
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

/// Buffered lines are written once they reach this size.
const CHUNK_BYTES: usize = 256 << 10;
/// The chunk size for compressed output, which is larger to improve the compression ratio.
const COMPRESSED_CHUNK_BYTES: usize = 1 << 20;

/// Writes pages of entries to the output.
pub(super) struct ExportSink {
    target: ExportTarget,
    compression: Compression,
    format: Arc<ExportEntryFormat>,
    checkpoint: Arc<Mutex<ExportCheckpoint>>,
    /// Whether the output is a terminal, in which case control characters in stored data must be
    /// escaped.
    is_terminal: bool,
    /// The buffered lines. `count` is the number of entries in the buffer.
    lines: Vec<u8>,
    count: u64,
}

impl ExportSink {
    /// Creates a sink that continues from `checkpoint` and advances it after each chunk.
    pub(super) fn new(
        target: ExportTarget,
        compression: Compression,
        format: ExportEntryFormat,
        checkpoint: Arc<Mutex<ExportCheckpoint>>,
    ) -> Self {
        let is_terminal = matches!(&target, ExportTarget::Stdout(stdout) if stdout.is_terminal());
        let mut lines = Vec::new();
        if let ExportEntryFormat::Csv(table) = &format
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

    pub(super) fn write(mut self, page: &RawPage) -> anyhow::Result<Self> {
        match &*Arc::clone(&self.format) {
            ExportEntryFormat::WithMetadata => {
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
            ExportEntryFormat::Values => {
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
            ExportEntryFormat::CompactValues => self.write_converted(page, write_compact)?,
            ExportEntryFormat::Csv(table) => {
                self.write_converted(page, |line, out| table.write_row(line, out))?
            }
        }
        Ok(self)
    }

    /// Converts the NDJSON line of each entry with `convert` and writes the result.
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
            if !matches!(*self.format, ExportEntryFormat::Csv(_)) {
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

    /// Writes the buffered lines as one chunk. `last_key` is the key of the last line, or `None` if
    /// the buffer only contains a header.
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

    /// Writes any buffered lines and syncs the output.
    pub(super) fn finish(mut self) -> anyhow::Result<()> {
        if !self.lines.is_empty() {
            self.write_chunk(None)?;
        }
        if self.checkpoint.lock().file_bytes == 0 && self.compression != Compression::None {
            // Write an empty frame, because an empty file is not valid gzip or zstd.
            let empty = self.compression.compress(b"").and_then(|compressed| {
                self.target.write_all(&compressed).map(|()| compressed.len())
            });
            self.checkpoint.lock().file_bytes = empty.context(WRITE_FAILED)? as u64;
        }
        match self.target {
            ExportTarget::File(file) => match file.sync_all() {
                // Devices and pipes cannot be synced and report `InvalidInput`.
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

const WRITE_FAILED: &str =
    "cannot write the entries; free up disk space, or export to another location";
