//! Requests that a cluster follower forwards to the service layer of the leader. The leader orders
//! all writes, so a transaction on a frequently written key conflicts less often if it runs there.
//! The store treats the requests as opaque bytes.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kvstore_types::{FailedPatch, ForwardId, Outcome, WriteBatch};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::{SpaceClass, StoreError};

/// The kind of a forwarded request, which selects its handler on the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ForwardTopic {
    /// An operation on a collection that arrived over HTTP.
    Collections = 1,
    /// A transaction of Redis commands.
    RedisCommands = 2,
    /// A message about a node's Redis subscribers, scripts or clients. Every node accepts it.
    RedisNode = 3,
    /// A request to lock or unlock keys for a transaction that runs on the follower.
    KeyLocks = 4,
}

/// The JSON body of a [`ForwardTopic::KeyLocks`] request. An empty response grants the locks.
#[derive(Debug, Serialize, Deserialize)]
pub enum LockMessage {
    Lock { id: u64, keys: Vec<String> },
    Unlock { id: u64 },
}

/// A request that another node has forwarded to this one.
#[derive(Debug)]
#[non_exhaustive]
pub struct ForwardedRequest {
    pub body: Bytes,
    /// If this is set, the request's writes must form one batch that has a receipt with this ID.
    /// Otherwise, the other node could conclude that nothing was applied and repeat the request.
    pub id: Option<ForwardId>,
    /// The channel for the response. Send `None` to decline the request if nothing has been
    /// applied. If the sender is dropped instead, the other node looks for a receipt.
    pub response: oneshot::Sender<Option<Bytes>>,
}

impl ForwardedRequest {
    /// Creates a request and the receiver for its response.
    #[must_use]
    pub fn new(body: Bytes, id: Option<ForwardId>) -> (Self, oneshot::Receiver<Option<Bytes>>) {
        let (response, receiver) = oneshot::channel();
        (Self { body, id, response }, receiver)
    }
}

/// A follower's batch with patches that the store cannot apply, because their keys may be paged
/// hashes. The leader's service tier computes those under its own locks.
#[derive(Debug)]
pub struct ForwardedMerge {
    /// The batch, whose receipts must be committed with the result.
    pub batch: WriteBatch,
    pub class: SpaceClass,
    pub conflicts: Vec<FailedPatch>,
    /// See [`ForwardedRequest::response`].
    pub response: oneshot::Sender<Option<Outcome>>,
}

/// Applies the rules of the leader's service tier to a follower's batch. The batch waits while
/// transactions use its keys, because a steady stream of batches would otherwise make every attempt of
/// those transactions conflict. It also waits while the cache must free up space.
pub trait WriteGate: Send + Sync {
    /// Returns the bounded wait that must precede the write, if there is one. If the wait fails, the
    /// batch must not be written.
    fn wait_for(
        &self,
        batch: &Arc<WriteBatch>,
        class: SpaceClass,
    ) -> Option<BoxFuture<'_, Result<(), StoreError>>>;
}
