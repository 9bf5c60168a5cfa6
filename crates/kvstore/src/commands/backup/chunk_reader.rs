//! Adapts a channel of chunks from an async task to a blocking reader.

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use tokio::sync::mpsc::Receiver;

/// A blocking reader that reaches the end of the file when the sender is dropped.
pub(super) struct ChunkReader {
    chunks: Receiver<Bytes>,
    /// The unread part of the latest chunk.
    chunk: Bytes,
}

impl ChunkReader {
    pub(super) fn new(chunks: Receiver<Bytes>) -> Self {
        Self { chunks, chunk: Bytes::new() }
    }
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => self.chunk = chunk,
                None => return Ok(0),
            }
        }

        // Reading removes the copied bytes from the front of the chunk.
        (&mut self.chunk).reader().read(buffer)
    }
}
