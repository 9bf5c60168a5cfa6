//! The order in which waiting bulk writes of one size class start, in every deployment.
//!
//! They start in arrival order, but a write may pass the others if it needs at most half as much
//! work as the first write in the queue. A single large value therefore does not wait for the
//! backlog of a bulk load. No write starves, because the writes that pass the first write may
//! together need no more work than the first write itself.

use std::collections::VecDeque;

use kvstore_types::WriteBatch;

/// Each key may need a block of this size from the disk.
const LOOKUP_BYTES: usize = 4 << 10;

/// Determines the position of a waiting bulk write in the queue.
#[derive(Debug)]
pub struct BulkRank {
    /// The estimated cost of the write, in bytes that are written or read.
    work: usize,
    /// The total work of the writes that have passed this write while it was first in the queue.
    passed_by: usize,
}

impl BulkRank {
    /// Ranks a batch that weighs `bytes`.
    #[must_use]
    pub fn new(batch: &WriteBatch, bytes: usize) -> Self {
        Self { work: bytes + batch.items().len() * LOOKUP_BYTES, passed_by: 0 }
    }

    /// Moves the cheapest write in front of the first one, if it may pass. `rank_of` returns `None`
    /// for the writes of other size classes.
    pub fn promote_cheapest<W>(
        queue: &mut VecDeque<W>,
        rank_of: impl Fn(&mut W) -> Option<&mut Self>,
    ) {
        let writes = queue.iter_mut().enumerate();
        let mut ranks = writes.filter_map(|(index, write)| Some((index, rank_of(write)?)));
        let Some((first_index, first)) = ranks.next() else { return };
        let Some((cheapest_index, cheapest)) = ranks.min_by_key(|(_, rank)| rank.work) else {
            return;
        };

        let is_much_cheaper = cheapest.work <= first.work / 2;
        let would_starve_first = first.passed_by + cheapest.work > first.work;
        if !is_much_cheaper || would_starve_first {
            return;
        }

        first.passed_by += cheapest.work;
        if let Some(write) = queue.remove(cheapest_index) {
            queue.insert(first_index, write);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cheap_writes_pass_until_they_have_had_their_share() {
        for (arrivals, starts) in [
            (&[100, 99, 51, 100][..], &[100, 99, 51, 100][..]),
            (&[100, 100, 100, 50], &[50, 100, 100, 100]),
            (&[100, 100, 40, 40, 40, 40, 40], &[40, 40, 100, 40, 40, 100, 40]),
            (&[100, 40, 1, 100], &[1, 40, 100, 100]),
        ] {
            let mut queue: VecDeque<_> =
                arrivals.iter().map(|&work| BulkRank { work, passed_by: 0 }).collect();
            let order = std::iter::from_fn(|| {
                BulkRank::promote_cheapest(&mut queue, |rank| Some(rank));
                queue.pop_front().map(|rank| rank.work)
            });
            assert_eq!(Vec::from_iter(order), starts);
        }
    }
}
