//! Encoding primitives for stored records: LEB128 integers, timestamps and length-prefixed bytes.

use crate::Timestamp;

/// Each byte of a varint carries seven bits of the number, starting with the lowest ones.
const VARINT_PAYLOAD_BITS: usize = 7;
const VARINT_PAYLOAD_MASK: u8 = 0x7f;
/// This bit is set in every byte of a varint except the last.
const VARINT_CONTINUES: u8 = 0x80;

/// An error from decoding a stored record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The record ends in the middle of a field.
    #[error("the record is truncated")]
    Truncated,
    /// A number or a tag is out of range.
    #[error("the record contains a field that is out of range")]
    OutOfRange,
    /// The first byte specifies a format that this version does not support.
    #[error("the record has format {0}, which this version does not support")]
    UnknownFormat(u8),
    /// Unexpected bytes follow the last field.
    #[error("the record has trailing bytes after its last field")]
    TrailingBytes,
}

/// Appends encoded fields to a buffer.
pub trait Writer {
    /// Appends an integer in LEB128 encoding.
    fn put_varint(&mut self, number: u64);
    /// Appends a timestamp as eight little-endian bytes.
    fn put_time(&mut self, time: Timestamp);
    /// Appends the length of `bytes` as a varint, followed by the bytes.
    fn put_bytes(&mut self, bytes: &[u8]);
}

impl Writer for Vec<u8> {
    fn put_varint(&mut self, mut number: u64) {
        while number > u64::from(VARINT_PAYLOAD_MASK) {
            self.push((number as u8) | VARINT_CONTINUES);
            number >>= VARINT_PAYLOAD_BITS;
        }
        self.push(number as u8);
    }

    fn put_time(&mut self, time: Timestamp) {
        self.extend_from_slice(&time.as_micros().to_le_bytes());
    }

    fn put_bytes(&mut self, bytes: &[u8]) {
        self.put_varint(bytes.len() as u64);
        self.extend_from_slice(bytes);
    }
}

/// Reads fields from the front of a slice. After an error, the position of the slice is
/// unspecified.
pub trait Reader<'a> {
    /// Reads one byte.
    fn take_u8(&mut self) -> Result<u8, DecodeError>;
    /// Reads an integer written by [`Writer::put_varint`].
    fn take_varint(&mut self) -> Result<u64, DecodeError>;
    /// Reads a timestamp written by [`Writer::put_time`].
    fn take_time(&mut self) -> Result<Timestamp, DecodeError>;
    /// Reads a byte string written by [`Writer::put_bytes`].
    fn take_bytes(&mut self) -> Result<&'a [u8], DecodeError>;
    /// Reads exactly `N` bytes.
    fn take_array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError>;
}

impl<'a> Reader<'a> for &'a [u8] {
    fn take_u8(&mut self) -> Result<u8, DecodeError> {
        let (first, rest) = self.split_first().ok_or(DecodeError::Truncated)?;
        *self = rest;
        Ok(*first)
    }

    fn take_varint(&mut self) -> Result<u64, DecodeError> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(VARINT_PAYLOAD_BITS) {
            let byte = self.take_u8()?;
            let part = u64::from(byte & VARINT_PAYLOAD_MASK);
            // Nine bytes provide 63 bits, so only one bit of the tenth byte fits in a `u64`.
            if shift == 63 && part > 1 {
                return Err(DecodeError::OutOfRange);
            }

            number |= part << shift;
            if byte & VARINT_CONTINUES == 0 {
                return Ok(number);
            }
        }
        Err(DecodeError::OutOfRange)
    }

    fn take_time(&mut self) -> Result<Timestamp, DecodeError> {
        Ok(Timestamp::from_micros(i64::from_le_bytes(self.take_array()?)))
    }

    fn take_bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let length = usize::try_from(self.take_varint()?).map_err(|_| DecodeError::OutOfRange)?;
        let (bytes, rest) = self.split_at_checked(length).ok_or(DecodeError::Truncated)?;
        *self = rest;
        Ok(bytes)
    }

    fn take_array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (array, rest) = self.split_first_chunk::<N>().ok_or(DecodeError::Truncated)?;
        *self = rest;
        Ok(*array)
    }
}
