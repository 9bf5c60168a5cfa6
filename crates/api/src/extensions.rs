//! Request and response extensions that pass information between the connection layer and the
//! handlers.

/// Marks a request that arrived while the connection limit was reached and every connection was
/// busy. Only health probes are served in this state.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProbesOnly;

/// Marks a response that streams until the server shuts down. The client can resume the stream if
/// it is interrupted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EndlessStream;
