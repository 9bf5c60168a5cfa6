//! Reads and writes an integer of any width at a bit offset in a string. Bit 0 is the most
//! significant bit of the first byte.

use crate::{error::CommandError, limits::BIT_OFFSET_MAX, protocol::numbers::integer};

const INVALID_TYPE: CommandError = CommandError::text(
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 \
     is.",
);
const INVALID_OFFSET: CommandError =
    CommandError::text("ERR bit offset is not an integer or out of range");

/// The position and encoding of an integer in a string.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bitfield {
    offset: usize,
    /// The number of bits, which is at most 64 for a signed field and 63 for an unsigned one.
    width: usize,
    is_signed: bool,
}

impl Bitfield {
    /// Parses an encoding such as `i16`, and an offset. An offset that starts with `#` counts
    /// fields instead of bits.
    pub(super) fn parse(encoding: &[u8], offset: &[u8]) -> Result<Self, CommandError> {
        let (is_signed, digits, width_max) = match encoding {
            [b'i', digits @ ..] => (true, digits, 64),
            [b'u', digits @ ..] => (false, digits, 63),
            _ => return Err(INVALID_TYPE),
        };
        let width = parse_unsigned(digits).ok_or(INVALID_TYPE)?;
        if width == 0 || width > width_max {
            return Err(INVALID_TYPE);
        }

        let offset = match offset {
            [b'#', index @ ..] => parse_offset(index, width)?,
            _ => parse_offset(offset, 1)?,
        };
        Ok(Self { offset, width, is_signed })
    }

    /// Parses the offset of `GETBIT` or `SETBIT`.
    pub(super) fn parse_single_bit(offset: &[u8]) -> Result<Self, CommandError> {
        Ok(Self { offset: parse_offset(offset, 1)?, width: 1, is_signed: false })
    }

    /// Returns the length of the shortest string that contains the field.
    pub(super) const fn end_byte(self) -> usize {
        (self.offset + self.width).div_ceil(8)
    }

    /// Returns the smallest and the largest number that fit in the field.
    pub(super) const fn range(self) -> (i64, i64) {
        if self.is_signed {
            (i64::MIN >> (64 - self.width), i64::MAX >> (64 - self.width))
        } else {
            (0, i64::MAX >> (63 - self.width))
        }
    }

    /// Converts the argument of `SET` for the overflow check. As in Redis, some negative numbers
    /// count as too large instead of too small, so `OVERFLOW SAT SET u8 0 -1` stores 255. This
    /// applies to every negative number for an unsigned field. For a signed field, it applies only
    /// if `max - number` overflows an `i64`, as it does for `i64::MIN` in an `i8` field.
    pub(super) fn widen(self, number: i64) -> i128 {
        let (min, max) = self.range();
        if number >= min {
            return number.into();
        }

        let distance_overflows = max.checked_sub(number).is_none();
        if !self.is_signed || distance_overflows {
            number.cast_unsigned().into()
        } else {
            number.into()
        }
    }

    /// Returns the byte index and the mask of each bit, starting with the most significant one.
    fn bits(self) -> impl DoubleEndedIterator<Item = (usize, u8)> {
        (self.offset..self.offset + self.width).map(|bit| (bit / 8, 0x80 >> (bit % 8)))
    }

    /// Reads the field. Bits after the end of the string count as zeros.
    pub(super) fn read(self, bytes: &[u8]) -> i64 {
        let mut number = 0_i64;
        for (index, mask) in self.bits() {
            let is_set = bytes.get(index).is_some_and(|byte| byte & mask != 0);
            number = number << 1 | i64::from(is_set);
        }

        // Shifting the field to the top and back extends its sign.
        let unused = 64 - self.width;
        if self.is_signed { number << unused >> unused } else { number }
    }

    /// Writes as many of the number's low bits as fit in the field. The caller has already padded
    /// the string to [`Self::end_byte`].
    pub(super) fn write(self, bytes: &mut [u8], number: i128) {
        for (shift, (index, mask)) in self.bits().rev().enumerate() {
            if let Some(byte) = bytes.get_mut(index) {
                *byte = if (number >> shift) & 1 == 1 { *byte | mask } else { *byte & !mask };
            }
        }
    }
}

/// Parses an offset that counts units of `unit_bits`, and returns it in bits.
fn parse_offset(digits: &[u8], unit_bits: usize) -> Result<usize, CommandError> {
    let units = parse_unsigned(digits).ok_or(INVALID_OFFSET)?;
    match units.checked_mul(unit_bits) {
        Some(offset) if offset <= BIT_OFFSET_MAX => Ok(offset),
        _ => Err(INVALID_OFFSET),
    }
}

fn parse_unsigned(digits: &[u8]) -> Option<usize> {
    usize::try_from(integer(digits)?).ok()
}
