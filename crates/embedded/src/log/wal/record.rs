//! The header of a log record, which identifies the record and its predecessor and holds the length
//! and checksum of each of its two parts.
//!
//! | bytes | field |
//! |---|---|
//! | 0 to 4 | checksum of the rest of the header, seeded with the record's location |
//! | 4 to 8 | length of the entry headers |
//! | 8 to 16 | length of the values |
//! | 16 to 24 | record number |
//! | 24 to 32 | incarnation ID |
//! | 32 to 40 | incarnation ID of the predecessor |
//! | 40 to 44 | checksum of the entry headers |
//! | 44 to 48 | checksum of the values |

pub(crate) use kvstore_storage::RecordId;

pub(super) const HEADER_BYTES: usize = 48;
/// The size of the checksum at the start of a header.
const CHECKSUM_BYTES: usize = 4;
/// Each record starts at a multiple of this many bytes.
pub(super) const ALIGNMENT: u64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordHeader {
    pub(super) id: RecordId,
    pub(super) predecessor_incarnation: u64,
    pub(super) entry_headers_len: u32,
    pub(super) entry_headers_checksum: u32,
    pub(super) values_len: u64,
    pub(super) values_checksum: u32,
}

impl RecordHeader {
    pub(super) fn encode(&self, seed: u32) -> [u8; HEADER_BYTES] {
        let fields = [
            &self.entry_headers_len.to_le_bytes()[..],
            &self.values_len.to_le_bytes(),
            &self.id.number.to_le_bytes(),
            &self.id.incarnation.to_le_bytes(),
            &self.predecessor_incarnation.to_le_bytes(),
            &self.entry_headers_checksum.to_le_bytes(),
            &self.values_checksum.to_le_bytes(),
        ];

        let mut out = [0; HEADER_BYTES];
        let (sum, rest) = out.split_at_mut(CHECKSUM_BYTES);
        for (slot, byte) in rest.iter_mut().zip(fields.into_iter().flatten()) {
            *slot = *byte;
        }

        sum.copy_from_slice(&crc32c::crc32c_append(seed, rest).to_le_bytes());
        out
    }

    /// Returns `None` unless the bytes are a valid header for the location that `seed` identifies.
    pub(super) fn decode(bytes: &[u8; HEADER_BYTES], seed: u32) -> Option<Self> {
        let (sum, mut rest) = bytes.split_first_chunk::<CHECKSUM_BYTES>()?;
        if u32::from_le_bytes(*sum) != crc32c::crc32c_append(seed, rest) {
            return None;
        }

        let rest = &mut rest;
        Some(Self {
            entry_headers_len: u32::from_le_bytes(take(rest)?),
            values_len: u64::from_le_bytes(take(rest)?),
            id: RecordId {
                number: u64::from_le_bytes(take(rest)?),
                incarnation: u64::from_le_bytes(take(rest)?),
            },
            predecessor_incarnation: u64::from_le_bytes(take(rest)?),
            entry_headers_checksum: u32::from_le_bytes(take(rest)?),
            values_checksum: u32::from_le_bytes(take(rest)?),
        })
    }

    /// Returns the size of the record in a segment, including padding.
    pub(super) const fn record_bytes(&self) -> u64 {
        let headers_bytes = HEADER_BYTES as u64 + self.entry_headers_len as u64;
        let unpadded_bytes = headers_bytes.saturating_add(self.values_len);
        unpadded_bytes.saturating_add(ALIGNMENT - 1) / ALIGNMENT * ALIGNMENT
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, rest) = bytes.split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_is_valid_only_intact_and_at_its_original_location() {
        let id = RecordId { number: 7, incarnation: u64::MAX };
        let header = RecordHeader {
            id,
            predecessor_incarnation: 3,
            entry_headers_len: 5,
            entry_headers_checksum: 9,
            values_len: 12,
            values_checksum: 1,
        };
        let bytes = header.encode(77);
        assert_eq!(RecordHeader::decode(&bytes, 77), Some(header));
        assert_eq!(
            RecordHeader::decode(&bytes, 78),
            None,
            "a header copied to another location, such as into a value, must be invalid"
        );
        assert_eq!(header.record_bytes(), 72);
        for index in 0..HEADER_BYTES {
            let mut bytes = bytes;
            bytes[index] ^= 0x40;
            assert_eq!(RecordHeader::decode(&bytes, 77), None, "byte {index} was flipped");
        }
    }
}
