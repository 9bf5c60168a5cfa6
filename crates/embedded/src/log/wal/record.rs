//! A record's header: its number, its predecessor, the lengths and checksums of its two parts.
//!
//! | bytes | field |
//! |---|---|
//! | 0 to 4 | checksum of the rest of the header, seeded with the place of the record |
//! | 4 to 8 | length of the heads |
//! | 8 to 16 | length of the values |
//! | 16 to 24 | number |
//! | 24 to 32 | run |
//! | 32 to 40 | run of the predecessor |
//! | 40 to 44 | checksum of the heads |
//! | 44 to 48 | checksum of the values |

pub(crate) use kvstore_storage::RecordId;

pub(super) const HEADER_BYTES: usize = 48;
/// Records begin at multiples of it.
pub(super) const ALIGNMENT: u64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordHeader {
    pub(super) id: RecordId,
    pub(super) predecessor_run: u64,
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
            &self.predecessor_run.to_le_bytes(),
            &self.entry_headers_checksum.to_le_bytes(),
            &self.values_checksum.to_le_bytes(),
        ];
        let mut out = [0; HEADER_BYTES];
        let (sum, rest) = out.split_at_mut(4);
        rest.iter_mut().zip(fields.into_iter().flatten()).for_each(|(slot, byte)| *slot = *byte);
        sum.copy_from_slice(&crc32c::crc32c_append(seed, rest).to_le_bytes());
        out
    }

    /// `None` where the bytes are not a header that was written for this place.
    pub(super) fn decode(bytes: &[u8; HEADER_BYTES], seed: u32) -> Option<Self> {
        let (sum, mut rest) = bytes.split_first_chunk::<4>()?;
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
            predecessor_run: u64::from_le_bytes(take(rest)?),
            entry_headers_checksum: u32::from_le_bytes(take(rest)?),
            values_checksum: u32::from_le_bytes(take(rest)?),
        })
    }

    /// What the record takes in a segment.
    pub(super) const fn record_bytes(&self) -> u64 {
        (HEADER_BYTES as u64 + self.entry_headers_len as u64)
            .saturating_add(self.values_len)
            .saturating_add(ALIGNMENT - 1)
            / ALIGNMENT
            * ALIGNMENT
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
            predecessor_run: 3,
            entry_headers_len: 5,
            entry_headers_checksum: 9,
            values_len: 12,
            values_checksum: 1,
        };
        let bytes = header.encode(77);
        assert_eq!(RecordHeader::decode(&bytes, 77), Some(header));
        assert_eq!(RecordHeader::decode(&bytes, 78), None, "a copy elsewhere, such as in a value");
        assert_eq!(header.record_bytes(), 72);
        for index in 0..HEADER_BYTES {
            let mut bytes = bytes;
            bytes[index] ^= 0x40;
            assert_eq!(RecordHeader::decode(&bytes, 77), None, "byte {index} was flipped");
        }
    }
}
