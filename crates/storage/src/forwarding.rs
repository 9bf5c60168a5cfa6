//! Requests that a cluster follower hands to the leader's service tier, so that transactions on a
//! busy key run where its writes are ordered. The store treats their contents as opaque bytes.

use bytes::Bytes;
use tokio::sync::oneshot;

/// Selects the part of the leader that handles a forwarded request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ForwardTopic {
    /// An operation on a collection that arrived over HTTP.
    Collections = 1,
    /// A transaction of Redis commands.
    RedisCommands = 2,
}

/// A request that another node has forwarded to this one.
#[derive(Debug)]
#[non_exhaustive]
pub struct ForwardedRequest {
    pub body: Bytes,
    /// The channel for the response. Send `None` to decline the request if nothing has been
    /// applied. If the sender is dropped instead, the other node reports an unknown outcome.
    pub response: oneshot::Sender<Option<Bytes>>,
}

impl ForwardedRequest {
    /// Creates a request and the receiver for its response.
    #[must_use]
    pub fn new(body: Bytes) -> (Self, oneshot::Receiver<Option<Bytes>>) {
        let (response, receiver) = oneshot::channel();
        (Self { body, response }, receiver)
    }
}
