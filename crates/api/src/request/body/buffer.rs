//! Grows the buffer of a request body as its chunks arrive.

use std::collections::TryReserveError;

/// The initial capacity of a body's buffer, unless the declared length is smaller.
const INITIAL_CAPACITY_BYTES: usize = 64 << 10;

/// Appends a chunk to a body whose `Content-Length` is `declared`.
pub(super) fn append(
    buffer: &mut Vec<u8>,
    chunk: &[u8],
    declared: Option<u64>,
) -> Result<(), TryReserveError> {
    let length = buffer.len() + chunk.len();
    if length > buffer.capacity() {
        buffer.try_reserve_exact(buffer_capacity(length, declared) - buffer.len())?;
    }

    buffer.extend_from_slice(chunk);
    Ok(())
}

/// Returns the capacity for a body of which `length` bytes have arrived. It does not exceed the
/// `declared` length, because the unused part of a recycled buffer is resident too.
fn buffer_capacity(length: usize, declared: Option<u64>) -> usize {
    let doubled = length.saturating_mul(2);
    match declared {
        Some(total) if total >= length as u64 => {
            doubled.max(INITIAL_CAPACITY_BYTES).min(total as usize)
        }
        _ => doubled,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_doubles_up_to_the_declared_length() {
        for (length, declared, capacity) in [
            (10, Some(10), 10),
            (10, Some(1 << 30), INITIAL_CAPACITY_BYTES),
            (100_000, Some(400_000), 200_000),
            (300_000, Some(400_000), 400_000),
            (300_000, None, 600_000),
        ] {
            assert_eq!(buffer_capacity(length, declared), capacity, "{length} of {declared:?}");
        }
    }
}
