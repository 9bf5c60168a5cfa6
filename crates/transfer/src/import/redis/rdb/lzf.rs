//! Decompresses LZF, which Redis uses for strings in RDB files.
//!
//! The input is a sequence of literals and back-references, which each start with a control byte:
//!
//! ```text
//! 000LLLLL <bytes>            a literal of L + 1 bytes
//! LLLDDDDD DDDDDDDD           repeats L + 2 bytes, starting D + 1 bytes before the output's end
//! 111DDDDD LLLLLLLL DDDDDDDD  the same, but repeats L + 9 bytes
//! ```

/// A control byte has a length code in its three high bits. Its low bits hold the length of a
/// literal, or the high bits of a back-reference's distance.
const LENGTH_CODE_SHIFT: u8 = 5;
const LOW_BITS_MASK: u8 = 0x1f;

/// The length code of a run of literal bytes. Every other code starts a back-reference.
const LITERAL: u8 = 0;
/// The length code of a back-reference whose length continues in the next byte.
const LONG_REFERENCE: u8 = 7;
/// The number of bytes that a back-reference copies in addition to its encoded length.
const REFERENCE_LENGTH_BIAS: usize = 2;

/// Returns `None` unless the input is valid and expands to exactly `size` bytes.
pub(super) fn decompress(mut input: &[u8], size: usize) -> Option<Vec<u8>> {
    let mut output = Vec::with_capacity(size);

    while let Some(&control) = input.split_off_first() {
        let length_code = control >> LENGTH_CODE_SHIFT;
        let low_bits = usize::from(control & LOW_BITS_MASK);
        let room = size - output.len();

        if length_code == LITERAL {
            copy_literal(&mut input, low_bits, room, &mut output)?;
        } else {
            copy_reference(&mut input, length_code, low_bits, room, &mut output)?;
        }
    }

    (output.len() == size).then_some(output)
}

/// Appends a run of literal bytes. Returns `None` if it is truncated or longer than `room`.
fn copy_literal(
    input: &mut &[u8],
    encoded_length: usize,
    room: usize,
    output: &mut Vec<u8>,
) -> Option<()> {
    // A length cannot be 0, so it is stored with 1 subtracted.
    let length = encoded_length + 1;
    if length > room {
        return None;
    }

    output.extend_from_slice(input.split_off(..length)?);
    Some(())
}

/// Repeats earlier output. Returns `None` if the back-reference is invalid or longer than `room`.
fn copy_reference(
    input: &mut &[u8],
    length_code: u8,
    distance_high_bits: usize,
    room: usize,
    output: &mut Vec<u8>,
) -> Option<()> {
    let extra = if length_code == LONG_REFERENCE { *input.split_off_first()? } else { 0 };
    let length = usize::from(length_code) + usize::from(extra) + REFERENCE_LENGTH_BIAS;
    if length > room {
        return None;
    }

    // A distance cannot be 0, so it is stored with 1 subtracted.
    let distance_low_byte = usize::from(*input.split_off_first()?);
    let distance = (distance_high_bits << u8::BITS) + distance_low_byte + 1;
    let start = output.len().checked_sub(distance)?;

    // The range may include bytes that this loop appends.
    for at in start..start + length {
        output.push(*output.get(at)?);
    }
    Some(())
}
