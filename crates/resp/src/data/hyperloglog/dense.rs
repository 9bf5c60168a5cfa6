//! The dense encoding, which packs four registers `a` to `d` into each three bytes. They are shown
//! here with the high bit first:
//!
//! ```text
//! bbaaaaaa ccccbbbb ddddddcc
//! ```

use std::borrow::Cow;

use super::{DENSE, HEADER_BYTES, REGISTERS, header, index_and_rank};

const DENSE_BYTES: usize = REGISTERS / 4 * 3;
const RANK_MASK: u8 = 0b11_1111;

/// A stored dense counter to which elements are added without unpacking its other registers. `PFADD`
/// on a large counter needs this, because it usually reads one register and changes none.
pub(crate) struct DenseCounter<'a> {
    /// These are copied at the first change.
    triples: Cow<'a, [[u8; 3]]>,
}

impl<'a> DenseCounter<'a> {
    /// Returns `None` unless `stored` is a dense counter.
    pub(crate) fn of(stored: &'a [u8]) -> Option<Self> {
        let (triples, _) = dense_registers(stored)?.as_chunks();
        Some(Self { triples: Cow::Borrowed(triples) })
    }

    pub(crate) fn add(&mut self, element: &[u8]) {
        let (index, rank) = index_and_rank(element);

        // The index is always valid, so all three lookups succeed.
        let Some(mut quad) = self.triples.get(index / 4).copied().map(unpack) else { return };
        let Some(register) = quad.get_mut(index % 4) else { return };
        if rank > *register
            && let Some(triple) = self.triples.to_mut().get_mut(index / 4)
        {
            *register = rank;
            *triple = pack(quad);
        }
    }

    /// Returns the new stored form, or `None` if no register has changed.
    pub(crate) fn encode_if_changed(&self) -> Option<Vec<u8>> {
        let Cow::Owned(triples) = &self.triples else { return None };
        Some([&header(DENSE), triples.as_flattened()].concat())
    }
}

/// Returns the packed registers of a stored counter, or `None` unless it is dense.
pub(super) fn dense_registers(stored: &[u8]) -> Option<&[u8]> {
    match stored.split_first_chunk::<HEADER_BYTES>()? {
        ([b'H', b'Y', b'L', b'L', DENSE, ..], packed) if packed.len() == DENSE_BYTES => {
            Some(packed)
        }
        _ => None,
    }
}

#[inline]
pub(super) fn unpack([first, second, third]: [u8; 3]) -> [u8; 4] {
    let ranks = [first, first >> 6 | second << 2, second >> 4 | third << 4, third >> 2];
    ranks.map(|rank| rank & RANK_MASK)
}

#[inline]
pub(super) const fn pack([a, b, c, d]: [u8; 4]) -> [u8; 3] {
    [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]
}

#[cfg(test)]
mod tests {
    use super::{super::HyperLogLog, *};

    #[test]
    fn adding_in_place_gives_the_same_counter_as_unpacking_it() {
        let mut unpacked = HyperLogLog::new();
        for number in 0..5_000_u32 {
            unpacked.add(&number.to_le_bytes());
        }

        let mut stored = unpacked.encode();
        // The first half of these elements has been added already.
        for number in 4_700..5_300_u32 {
            let mut dense = DenseCounter::of(&stored).unwrap();
            dense.add(&number.to_le_bytes());
            let changed = dense.encode_if_changed();

            assert_eq!(changed.is_some(), unpacked.add(&number.to_le_bytes()), "{number}");
            stored = changed.unwrap_or(stored);
        }
        assert_eq!(stored, unpacked.encode());
    }
}
