//! Buffers the scanned members of a sorted set, so that they can be written in sorted runs. In the
//! random order of a scan, each member would make the kvstore server rewrite one of its pages.

use std::cmp::Ordering;

use super::visitor::{RedisElement, RedisVisitor};
use crate::limits::REDIS_SORTED_BYTES_MAX;

#[derive(Default)]
pub(super) struct SortedRun {
    elements: Vec<RedisElement>,
    element_bytes: usize,
}

impl SortedRun {
    pub(super) fn extend(&mut self, elements: Vec<RedisElement>) {
        self.element_bytes += elements.iter().map(RedisElement::bytes).sum::<usize>();
        self.elements.extend(elements);
    }

    pub(super) const fn is_full(&self) -> bool {
        let memory_bytes = self.element_bytes + self.elements.len() * size_of::<RedisElement>();
        memory_bytes as u64 >= REDIS_SORTED_BYTES_MAX
    }

    /// Moves the elements to the visitor. Only the members of a sorted set change their order.
    pub(super) fn flush(&mut self, visitor: &mut dyn RedisVisitor) -> anyhow::Result<()> {
        self.element_bytes = 0;
        self.elements.sort_by(by_score);
        for element in self.elements.drain(..) {
            visitor.element(element)?;
        }
        Ok(())
    }
}

/// Orders the members of a sorted set by score and then by name. All other elements are equal.
fn by_score(left: &RedisElement, right: &RedisElement) -> Ordering {
    let (RedisElement::Scored(left, left_score), RedisElement::Scored(right, right_score)) =
        (left, right)
    else {
        return Ordering::Equal;
    };
    left_score.total_cmp(right_score).then_with(|| left.cmp(right))
}
