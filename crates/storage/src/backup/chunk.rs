//! Reads the files of a backup one chunk at a time.

use std::io::{self, Read};

/// Reads once from `source`, and returns the part of `buffer` that was filled. The chunk is empty
/// at the end of the input.
pub(super) fn read_chunk<'a>(source: &mut impl Read, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
    let length = source.read(buffer)?;
    buffer
        .get(..length)
        .ok_or_else(|| io::Error::other("a read reported more bytes than its buffer can hold"))
}
