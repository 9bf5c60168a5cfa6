//! `Operation`: the kind of request that a workload sends.

/// The kind of request that a workload sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Get,
    Put,
    /// GET in this percentage of requests, otherwise PUT.
    Mix {
        reads_percent: u32,
    },
    /// A range query: a page of entries in the order of the keys.
    Page {
        entries: usize,
    },
    /// A batch of writes. The batches partition the keys, so that no key is twice in a batch.
    Batch {
        items: usize,
        response: BatchResponse,
    },
}

/// Whether the response to a batch lists the entries, if the server offers the choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BatchResponse {
    Entries,
    Minimal,
}
