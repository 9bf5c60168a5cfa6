//! The memory of one shard: a queue of segments, in which records are stored without gaps.
//!
//! A record consists of the length of its key (two bytes), the length of its payload (four bytes),
//! the key and the payload. It never spans two segments.

use std::collections::VecDeque;

/// The memory that one segment takes from the allocator.
pub(super) const SEGMENT_BYTES: u32 = 256 << 10;
/// The rest of a segment is left for the allocator's own header. mimalloc would otherwise round
/// each segment up by 64 KiB.
const USABLE_BYTES: usize = SEGMENT_BYTES as usize - (4 << 10);
const LENGTH_BYTES: usize = size_of::<u16>() + size_of::<u32>();

/// The address of a record. Addresses increase as records are appended, and wrap around.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct RecordAddress(u32);

#[derive(Default)]
pub(super) struct SegmentRing {
    segments: VecDeque<Vec<u8>>,
    /// The address of the first byte of the oldest segment.
    start: RecordAddress,
    /// The total size of the records.
    bytes: usize,
}

/// A record that is about to be stored. Its payload has two parts, so that the caller need not join
/// them first.
#[derive(Clone, Copy)]
pub(super) struct NewRecord<'a> {
    pub(super) key: &'a [u8],
    pub(super) payload: [&'a [u8]; 2],
}

#[derive(Clone, Copy)]
pub(super) struct StoredRecord<'a> {
    pub(super) key: &'a [u8],
    pub(super) payload: &'a [u8],
}

/// A segment that has left its ring.
pub(super) struct RemovedSegment {
    start: RecordAddress,
    bytes: Vec<u8>,
}

impl SegmentRing {
    pub(super) fn segment_count(&self) -> usize {
        self.segments.len()
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether a record can be appended without starting a segment.
    pub(super) fn has_room_for(&self, record: NewRecord<'_>) -> bool {
        self.segments.back().is_some_and(|newest| newest.len() + record.size() <= USABLE_BYTES)
    }

    #[inline]
    pub(super) fn get(&self, address: RecordAddress) -> Option<StoredRecord<'_>> {
        let (index, offset) = self.locate(address);
        StoredRecord::parse(self.segments.get(index)?.get(offset..)?)
    }

    /// Returns `None` if the record is too large for any segment.
    pub(super) fn append(&mut self, record: NewRecord<'_>) -> Option<RecordAddress> {
        let key_len = u16::try_from(record.key.len()).ok()?;
        let payload_len = u32::try_from(record.payload_len()).ok()?;
        if record.size() > USABLE_BYTES {
            return None;
        }

        if !self.has_room_for(record) {
            self.segments.push_back(Vec::with_capacity(USABLE_BYTES));
        }
        let newest_index = self.segments.len() - 1;
        let newest_start = self.start.plus(newest_index * SEGMENT_BYTES as usize);
        let newest = self.segments.back_mut()?;
        let address = newest_start.plus(newest.len());

        newest.extend_from_slice(&key_len.to_le_bytes());
        newest.extend_from_slice(&payload_len.to_le_bytes());
        newest.extend_from_slice(record.key);
        for part in record.payload {
            newest.extend_from_slice(part);
        }
        self.bytes += record.size();
        Some(address)
    }

    /// Overwrites the payload of the record at `address`, which must have the same key. Returns
    /// `None` and changes nothing unless the sizes are equal.
    pub(super) fn overwrite(
        &mut self,
        address: RecordAddress,
        record: NewRecord<'_>,
    ) -> Option<()> {
        if self.get(address)?.size() != record.size() {
            return None;
        }

        let (index, offset) = self.locate(address);
        let payload_start = offset + LENGTH_BYTES + record.key.len();
        let payload_end = offset + record.size();
        let payload = self.segments.get_mut(index)?.get_mut(payload_start..payload_end)?;

        let [first, second] = record.payload;
        let (first_target, second_target) = payload.split_at_mut(first.len());
        first_target.copy_from_slice(first);
        second_target.copy_from_slice(second);
        Some(())
    }

    pub(super) fn remove_oldest(&mut self) -> Option<RemovedSegment> {
        let removed = RemovedSegment { start: self.start, bytes: self.segments.pop_front()? };
        self.start = self.start.plus(SEGMENT_BYTES as usize);
        self.bytes -= removed.bytes.len();
        Some(removed)
    }

    /// Returns the index of a record's segment, and its offset there.
    const fn locate(&self, address: RecordAddress) -> (usize, usize) {
        let distance = address.0.wrapping_sub(self.start.0);
        ((distance / SEGMENT_BYTES) as usize, (distance % SEGMENT_BYTES) as usize)
    }
}

impl RecordAddress {
    const fn plus(self, bytes: usize) -> Self {
        Self(self.0.wrapping_add(bytes as u32))
    }
}

impl NewRecord<'_> {
    pub(super) const fn size(self) -> usize {
        LENGTH_BYTES + self.key.len() + self.payload_len()
    }

    const fn payload_len(self) -> usize {
        let [first, second] = self.payload;
        first.len() + second.len()
    }
}

impl<'a> StoredRecord<'a> {
    pub(super) const fn size(self) -> usize {
        LENGTH_BYTES + self.key.len() + self.payload.len()
    }

    pub(super) const fn to_new(self) -> NewRecord<'a> {
        NewRecord { key: self.key, payload: [self.payload, &[]] }
    }

    #[inline]
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (key_len, rest) = bytes.split_first_chunk()?;
        let (payload_len, rest) = rest.split_first_chunk()?;
        let (key, rest) = rest.split_at_checked(u16::from_le_bytes(*key_len).into())?;
        let payload = rest.get(..u32::from_le_bytes(*payload_len) as usize)?;
        Some(Self { key, payload })
    }
}

impl RemovedSegment {
    /// Returns the records with the addresses that they had in the ring.
    pub(super) fn records(&self) -> impl Iterator<Item = (RecordAddress, StoredRecord<'_>)> {
        let mut offset = 0;
        std::iter::from_fn(move || {
            let record = StoredRecord::parse(self.bytes.get(offset..)?)?;
            let address = self.start.plus(offset);
            offset += record.size();
            Some((address, record))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_wrap_around() {
        let start = RecordAddress(0_u32.wrapping_sub(2 * SEGMENT_BYTES));
        let mut ring = SegmentRing { start, ..SegmentRing::default() };
        let payload = [7; 200_000];
        let mut append = |key| ring.append(NewRecord { key: &[key], payload: [&[], &payload] });
        let addresses = [0, 1, 2, 3].map(|key| append(key).unwrap());

        for (key, address) in (0..).zip(addresses) {
            assert_eq!(ring.get(address).unwrap().key, [key]);
            let removed = ring.remove_oldest().unwrap();
            assert!(removed.records().map(|(address, _)| address).eq([address]));
        }
        assert_eq!(ring.bytes(), 0);
    }
}
