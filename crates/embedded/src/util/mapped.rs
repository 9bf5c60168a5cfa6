//! Stores large values in dedicated anonymous memory mappings, which are returned to the operating
//! system as soon as they are freed.
//!
//! One thread reads a value, and another frees it after it has been sent. The allocator would keep
//! that memory for the first thread until the thread allocates again, so idle reader threads could
//! hold more memory than the budget allows.

use std::io;

use bytes::Bytes;
use memmap2::MmapMut;

/// Smaller values are not worth a system call.
const MAPPED_BYTES_MIN: usize = 128 << 10;

/// Copies a value into memory that any thread can release immediately.
pub(crate) fn copy(value: &[u8]) -> Bytes {
    let Some(mut map) = map(value.len()) else { return Bytes::copy_from_slice(value) };
    map.copy_from_slice(value);
    Bytes::from_owner(map)
}

/// Like [`copy`], but reads `length` bytes from a reader.
pub(crate) fn read(length: usize, mut from: impl io::Read) -> io::Result<Bytes> {
    if let Some(mut map) = map(length) {
        from.read_exact(&mut map)?;
        return Ok(Bytes::from_owner(map));
    }

    let mut bytes = vec![0; length];
    from.read_exact(&mut bytes)?;
    Ok(bytes.into())
}

/// Returns `None` if the length is too small to be worth a mapping, or if the process has too many
/// mappings.
fn map(length: usize) -> Option<MmapMut> {
    if length < MAPPED_BYTES_MIN { None } else { MmapMut::map_anon(length).ok() }
}
