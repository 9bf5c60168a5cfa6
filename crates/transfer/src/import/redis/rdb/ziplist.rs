//! Decodes one entry of a ziplist. An entry consists of the size of the previous entry, an encoding
//! and the data. That size lets Redis walk backward, so this decoder skips it.

use super::packed_entry::{END, PackedEntry, integer, string, take};

/// The size of the last entry's offset and the entry count, which follow the total size in the
/// header.
pub(super) const HEADER_REST_BYTES: usize = 6;
/// Announces that the size of the previous entry is in the next four bytes.
const LONG_PREVIOUS_SIZE: u8 = 0xfe;

// The encodings, by their first byte. The low bits of a short string's first byte are part of its
// length.
const STRING_6: u8 = 0x00;
const STRING_14: u8 = 0x40;
const STRING_32: u8 = 0x80;
const INT_8: u8 = 0xfe;
const INT_16: u8 = 0xc0;
const INT_24: u8 = 0xf0;
const INT_32: u8 = 0xd0;
const INT_64: u8 = 0xe0;
/// The integers from 0 to 12 are stored in the encoding byte itself.
const IMMEDIATE_MIN: u8 = 0xf1;
const IMMEDIATE_MAX: u8 = 0xfd;

/// Removes the first entry from `rest`. Returns `None` if it is invalid.
pub(super) fn ziplist_entry<'a>(rest: &mut &'a [u8]) -> Option<PackedEntry<'a>> {
    // The entry starts with the size of the previous entry, in one or five bytes.
    match take(rest)? {
        [END] => return None,
        [LONG_PREVIOUS_SIZE] => *rest = rest.get(size_of::<u32>()..)?,
        _ => {}
    }

    ziplist_value(rest)
}

fn ziplist_value<'a>(rest: &mut &'a [u8]) -> Option<PackedEntry<'a>> {
    let [first] = take(rest)?;
    match first {
        STRING_6..STRING_14 => string(rest, first.into()),
        STRING_14..STRING_32 => {
            let [second] = take(rest)?;
            let size = u16::from_be_bytes([first - STRING_14, second]);
            string(rest, size.into())
        }
        STRING_32 => {
            let size = u32::from_be_bytes(take(rest)?);
            string(rest, size)
        }
        INT_8 => integer(rest, 1),
        INT_16 => integer(rest, 2),
        INT_24 => integer(rest, 3),
        INT_32 => integer(rest, 4),
        INT_64 => integer(rest, 8),
        IMMEDIATE_MIN..=IMMEDIATE_MAX => Some(PackedEntry::Integer((first - IMMEDIATE_MIN).into())),
        _ => None,
    }
}
