//! Marks that requests and answers carry between their connection and the views.

/// Marks a request that came where each connection had one under way: only a probe is answered.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProbesOnly;

/// Marks an answer that goes on until the server stops. Its client can resume it where it was cut.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EndlessStream;
