//! Small states that a view's reads exchange with the code that runs them.

/// Whether a linearizable read has finished since the view's transactions arrived. On a cluster
/// node, such a read waits until the node has applied every acknowledged write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::transactions) enum ReadBarrier {
    Passed,
    Pending,
}

impl ReadBarrier {
    pub(in crate::transactions) const fn after_reading(key_count: usize) -> Self {
        if key_count > 0 { Self::Passed } else { Self::Pending }
    }
}

/// The result of waiting for the part of a collection that has interrupted a read.
pub(in crate::transactions) enum AwaitedPart {
    /// The view has the part now, so the read can run again on its async worker.
    Fetched,
    NeedsThread,
}
