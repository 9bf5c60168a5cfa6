//! Readers that observe an import's input while they pass it on.

use std::{
    io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use tempfile::SpooledTempFile;

use crate::limits::IMPORT_SPOOL_BYTES_MAX;

pub(super) const BUFFER_BYTES: usize = 256 << 10;

/// A reader that copies everything it reads to a spool file.
pub(super) struct Tee<'a> {
    pub(super) inner: &'a mut dyn BufRead,
    pub(super) spool: &'a mut SpooledTempFile,
    pub(super) bytes: u64,
}

impl Read for Tee<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(out)?;
        self.bytes += read as u64;
        if self.bytes > IMPORT_SPOOL_BYTES_MAX {
            return Err(io::Error::other(format!(
                "the first object is longer than {IMPORT_SPOOL_BYTES_MAX} bytes; import it from a \
                 file instead"
            )));
        }

        let written = self.spool.write_all(out.get(..read).unwrap_or_default());
        written.map_err(|error| {
            io::Error::other(format!(
                "cannot buffer the input in a temporary file ({error}); import it from a file \
                 instead, or set TMPDIR"
            ))
        })?;
        Ok(read)
    }
}

/// A reader that counts the bytes it reads.
pub(super) struct CountingReader<R> {
    inner: R,
    bytes_read: Arc<AtomicU64>,
}

impl<R: Read> CountingReader<R> {
    pub(super) fn buffered(inner: R, bytes_read: &Arc<AtomicU64>) -> BufReader<Self> {
        BufReader::with_capacity(BUFFER_BYTES, Self { inner, bytes_read: Arc::clone(bytes_read) })
    }
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(out)?;
        self.bytes_read.fetch_add(read as u64, Ordering::Relaxed);
        Ok(read)
    }
}

impl<R: Seek> Seek for CountingReader<R> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let at = self.inner.seek(to)?;
        self.bytes_read.store(at, Ordering::Relaxed);
        Ok(at)
    }
}
