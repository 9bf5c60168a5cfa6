//! Large values in memory mappings (mmap) of their own, which go back to the system when they are freed.
//!
//! One thread reads a value, another one frees it when it is sent. An allocator keeps such memory for the first thread until that
//! allocates again, so idle readers would hold more than the budget. A mapping goes back to the system at once.

use std::io;

use bytes::Bytes;
use memmap2::MmapMut;

/// Smaller values are not worth a system call.
const MAPPED_BYTES_MIN: usize = 128 << 10;

/// A copy that is given back as soon as it is dropped, by whichever thread.
pub(crate) fn copy(value: &[u8]) -> Bytes {
    let mapped = map(value.len()).map(|mut map| {
        map.copy_from_slice(value);
        Bytes::from_owner(map)
    });
    mapped.unwrap_or_else(|| Bytes::copy_from_slice(value))
}

/// The same for so many bytes that are read.
pub(crate) fn read(length: usize, mut from: impl io::Read) -> io::Result<Bytes> {
    if let Some(mut map) = map(length) {
        from.read_exact(&mut map)?;
        return Ok(Bytes::from_owner(map));
    }
    let mut bytes = vec![0; length];
    from.read_exact(&mut bytes)?;
    Ok(bytes.into())
}

/// `None` where it is not worth it, or the process has too many.
fn map(length: usize) -> Option<MmapMut> {
    if length < MAPPED_BYTES_MIN { None } else { MmapMut::map_anon(length).ok() }
}
