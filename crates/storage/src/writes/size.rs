//! Classifies writes by size, so that every store can keep small writes from waiting for bulk work.

use kvstore_types::{Item, WriteBatch, limits::ITEM_OVERHEAD_BYTES};

use crate::limits::{LARGE_WRITE_COST_MIN, MEDIUM_WRITE_COST_MIN};

/// The size class of a write. Medium and large writes are *bulk* writes. They are separate classes,
/// so that one value of 100 KB does not wait behind a queue of the largest batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum WriteSize {
    Small,
    Medium,
    Large,
}

impl WriteSize {
    /// Classifies a batch that weighs `bytes`. A batch that combines several requests has the class
    /// of its average request, because small requests do not become bulk work by sharing a commit.
    #[must_use]
    pub fn of(batch: &WriteBatch, bytes: usize) -> Self {
        Self::of_cost(Self::cost(batch, bytes) / batch.request_count())
    }

    /// Returns the part of a batch's [cost](Self::cost) that one item causes.
    #[must_use]
    pub fn item_cost(item: &Item) -> usize {
        item.weight() + ITEM_OVERHEAD_BYTES
    }

    /// Classifies one request.
    #[must_use]
    pub const fn of_cost(cost: usize) -> Self {
        match cost {
            ..MEDIUM_WRITE_COST_MIN => Self::Small,
            MEDIUM_WRITE_COST_MIN..LARGE_WRITE_COST_MIN => Self::Medium,
            _ => Self::Large,
        }
    }

    /// Estimates the work of committing a batch that weighs `bytes`, in bytes. A batch of 10,000
    /// short items costs about as much as one value of 4 MB.
    #[must_use]
    pub fn cost(batch: &WriteBatch, bytes: usize) -> usize {
        bytes + batch.items().len() * ITEM_OVERHEAD_BYTES
    }
}

#[cfg(test)]
mod tests {
    use kvstore_types::{Key, Mutation};

    use super::{WriteSize::*, *};

    #[test]
    fn class_follows_the_size_of_each_request() {
        for (items, value_bytes, requests, expected) in [
            (1, 100, 1, Small),
            (1, 20_000, 1, Small),
            (50, 100, 1, Small),
            (1, 100_000, 1, Medium),
            (100, 0, 1, Medium),
            (1_000, 100, 1, Medium),
            (1, 1_000_000, 1, Large),
            (10_000, 0, 1, Large),
            (2_000, 100, 1_000, Small),
            (2_000, 100, 2, Medium),
            (4, 1_000_000, 4, Large),
        ] {
            let item = |number| Item {
                key: Key::new(&format!("key-{number:08}")).unwrap(),
                mutation: Mutation::Put { value: vec![0; value_bytes].into(), ttl: None },
                condition: None,
            };
            let batch = WriteBatch::new((0..items).map(item).collect(), None).unwrap();
            let batch = batch.with_request_count(requests);
            let found = WriteSize::of(&batch, batch.weight());
            assert_eq!(found, expected, "{items} × {value_bytes} bytes from {requests} requests");
        }
    }
}
