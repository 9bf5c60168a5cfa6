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
pub(super) struct Header {
    pub(super) id: RecordId,
    pub(super) predecessor_run: u64,
    pub(super) heads_len: u32,
    pub(super) heads_sum: u32,
    pub(super) values_len: u64,
    pub(super) values_sum: u32,
}

impl Header {
    pub(super) fn encode(&self, seed: u32) -> [u8; HEADER_BYTES] {
        let fields = [
            &self.heads_len.to_le_bytes()[..],
            &self.values_len.to_le_bytes(),
            &self.id.number.to_le_bytes(),
            &self.id.run.to_le_bytes(),
            &self.predecessor_run.to_le_bytes(),
            &self.heads_sum.to_le_bytes(),
            &self.values_sum.to_le_bytes(),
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
            heads_len: u32::from_le_bytes(take(rest)?),
            values_len: u64::from_le_bytes(take(rest)?),
            id: RecordId {
                number: u64::from_le_bytes(take(rest)?),
                run: u64::from_le_bytes(take(rest)?),
            },
            predecessor_run: u64::from_le_bytes(take(rest)?),
            heads_sum: u32::from_le_bytes(take(rest)?),
            values_sum: u32::from_le_bytes(take(rest)?),
        })
    }

    /// What the record takes in a segment.
    pub(super) const fn record_bytes(&self) -> u64 {
        (HEADER_BYTES as u64 + self.heads_len as u64)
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
    fn a_header_is_read_at_its_own_place_alone() {
        let id = RecordId { number: 7, run: u64::MAX };
        let header = Header {
            id,
            predecessor_run: 3,
            heads_len: 5,
            heads_sum: 9,
            values_len: 12,
            values_sum: 1,
        };
        let bytes = header.encode(77);
        assert_eq!(Header::decode(&bytes, 77), Some(header));
        assert_eq!(Header::decode(&bytes, 78), None, "a copy elsewhere, such as in a value");
        assert_eq!(header.record_bytes(), 72);
        for place in 0..HEADER_BYTES {
            let mut bytes = bytes;
            bytes[place] ^= 0x40;
            assert_eq!(Header::decode(&bytes, 77), None, "byte {place} was flipped");
        }
    }
}
