//! Defines the kinds of requests that a workload can send.

/// The kind of request that a workload sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LoadOperation {
    Get,
    Put,
    /// A mix in which `reads_percent` percent of the requests are GETs, and the rest are PUTs.
    Mix {
        reads_percent: u32,
    },
    /// A range query for one page of entries in key order.
    Page {
        entries: usize,
    },
    /// A batch of writes. The batches partition the keys, so no key occurs twice in a batch.
    Batch {
        items: usize,
        response: BatchResponseMode,
    },
}

/// Whether the response to a batch lists the entries, on servers that offer the choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BatchResponseMode {
    Entries,
    Minimal,
}
