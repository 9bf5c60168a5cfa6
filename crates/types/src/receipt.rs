//! Receipts, which tell a cluster node that a request it forwarded has been committed.

use bytes::Bytes;

/// Identifies one attempt to forward a request to the cluster leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ForwardId {
    /// The only Raft term in which the request may be committed.
    pub term: u64,
    /// A random number that the forwarding node chose at startup.
    pub sender: u64,
    /// The number of the attempt among those of the sender.
    pub sequence: u64,
}

impl ForwardId {
    /// Creates an ID.
    #[must_use]
    pub const fn new(term: u64, sender: u64, sequence: u64) -> Self {
        Self { term, sender, sequence }
    }
}

/// The response to a forwarded request, which is logged together with the request's writes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Receipt {
    /// The response is the outcome of the batch.
    Outcome,
    /// The encoded response of a transaction.
    Response(Bytes),
    /// The response exceeds [`Receipt::BYTES_MAX`].
    TooLarge,
}

impl Receipt {
    /// The size of the largest response that is logged.
    pub const BYTES_MAX: usize = 1 << 20;
}
