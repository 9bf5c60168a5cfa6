//! Compresses the chunks of an export and writes them to a file or to standard output.
//!
//! Each compressed chunk is a complete gzip member or zstd frame, so the file stays valid if it is
//! truncated after any chunk.

use std::{
    fs::File,
    io::{self, IsTerminal, Write},
};

use anyhow::Context;
use kvstore_text::escape_json;

use crate::compression::Compression;

/// Buffered lines are written once they reach this size.
const CHUNK_BYTES: usize = 256 << 10;
/// The chunk size for compressed output, which is larger to improve the compression ratio.
const COMPRESSED_CHUNK_BYTES: usize = 1 << 20;
const WRITE_FAILED: &str =
    "cannot write the entries; free up disk space, or export to another location";

/// The destination of the output.
pub(super) enum ExportTarget {
    File(File),
    Stdout(io::Stdout),
    Discard,
}

impl ExportTarget {
    /// Returns another handle that writes at the same position.
    pub(super) fn try_clone(&self) -> anyhow::Result<Self> {
        Ok(match self {
            Self::File(file) => Self::File(file.try_clone().context(WRITE_FAILED)?),
            Self::Stdout(_) => Self::Stdout(io::stdout()),
            Self::Discard => Self::Discard,
        })
    }
}

pub(super) struct ChunkWriter {
    target: ExportTarget,
    compression: Compression,
    /// Whether the output is a terminal, in which case control characters in stored data must be
    /// escaped.
    is_terminal: bool,
}

impl ChunkWriter {
    pub(super) fn new(target: ExportTarget, compression: Compression) -> Self {
        let is_terminal = matches!(&target, ExportTarget::Stdout(stdout) if stdout.is_terminal());
        Self { target, compression, is_terminal }
    }

    pub(super) fn is_compressed(&self) -> bool {
        self.compression != Compression::None
    }

    /// Returns the size at which a chunk should be written.
    pub(super) fn chunk_bytes(&self) -> usize {
        if self.is_compressed() { COMPRESSED_CHUNK_BYTES } else { CHUNK_BYTES }
    }

    /// Writes lines as one chunk, and returns the number of bytes that it adds to the file.
    pub(super) fn write(&mut self, lines: &[u8]) -> anyhow::Result<u64> {
        if lines.is_empty() {
            return Ok(0);
        }
        if self.is_compressed() {
            return self.write_compressed(lines);
        }

        if self.is_terminal {
            let escaped = escape_json(&String::from_utf8_lossy(lines));
            self.write_all(escaped.as_bytes())?;
        } else {
            self.write_all(lines)?;
        }
        Ok(lines.len() as u64)
    }

    /// Writes one gzip member or zstd frame, even for no bytes, and returns its size.
    pub(super) fn write_compressed(&mut self, bytes: &[u8]) -> anyhow::Result<u64> {
        let compressed = self.compression.compress(bytes).context(WRITE_FAILED)?;
        self.write_all(&compressed)?;
        Ok(compressed.len() as u64)
    }

    fn write_all(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        match &mut self.target {
            ExportTarget::File(file) => file.write_all(bytes).context(WRITE_FAILED),
            ExportTarget::Stdout(stdout) => stdout.write_all(bytes).context(WRITE_FAILED),
            ExportTarget::Discard => Ok(()),
        }
    }

    /// Syncs a file, or flushes standard output.
    pub(super) fn finish(self) -> anyhow::Result<()> {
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
