//! Decodes one entry of a listpack. An entry consists of an encoding, the data, and the size of
//! both. That size lets Redis walk backward, so this decoder skips it.

use super::packed_entry::{PackedEntry, integer, string, take};

/// The size of the entry count, which follows the total size in the header.
pub(super) const HEADER_REST_BYTES: usize = 2;

// The encodings, by their first byte. If an encoding has a range of first bytes, the low bits of
// that byte are part of the integer or of the string's length.
const UINT_7: u8 = 0x00;
const STRING_6: u8 = 0x80;
const INT_13: u8 = 0xc0;
const STRING_12: u8 = 0xe0;
const STRING_32: u8 = 0xf0;
const INT_16: u8 = 0xf1;
const INT_24: u8 = 0xf2;
const INT_32: u8 = 0xf3;
const INT_64: u8 = 0xf4;

/// Removes the first entry from `rest`. Returns `None` if it is invalid.
pub(super) fn listpack_entry<'a>(rest: &mut &'a [u8]) -> Option<PackedEntry<'a>> {
    let size_before = rest.len();
    let entry = listpack_value(rest)?;
    let entry_size = size_before - rest.len();

    // The entry ends with its own size in groups of seven bits. For a few sizes, such as 16,383,
    // some server versions add a leading group of zero.
    let significant_bits = entry_size.ilog2() as usize + 1;
    let groups = significant_bits.div_ceil(7);
    let zero_groups = if rest.first() == Some(&0) { 1 } else { 0 };
    rest.split_off(..zero_groups + groups)?;

    Some(entry)
}

fn listpack_value<'a>(rest: &mut &'a [u8]) -> Option<PackedEntry<'a>> {
    let [first] = take(rest)?;
    match first {
        UINT_7..STRING_6 => Some(PackedEntry::Integer(first.into())),
        STRING_6..INT_13 => string(rest, (first - STRING_6).into()),
        INT_13..STRING_12 => {
            let [second] = take(rest)?;
            let bits = i16::from_be_bytes([first, second]);
            // The shifts extend the sign of the 13-bit integer.
            Some(PackedEntry::Integer((bits << 3 >> 3).into()))
        }
        STRING_12..STRING_32 => {
            let [second] = take(rest)?;
            let size = u16::from_be_bytes([first - STRING_12, second]);
            string(rest, size.into())
        }
        STRING_32 => {
            let size = u32::from_le_bytes(take(rest)?);
            string(rest, size)
        }
        INT_16 => integer(rest, 2),
        INT_24 => integer(rest, 3),
        INT_32 => integer(rest, 4),
        INT_64 => integer(rest, 8),
        _ => None,
    }
}
