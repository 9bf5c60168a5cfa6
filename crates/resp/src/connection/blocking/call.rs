//! Recognizes a command that blocks, and finds the keys that it waits for.

use std::time::Duration;

use bytes::Bytes;
use kvstore_types::{CollectionKind, limits::ITEM_OVERHEAD_BYTES};

use crate::{
    commands::stream_reads::{ReadCommand, StreamRead},
    connection::request::RespRequest,
    data::databases::DatabaseNumber,
    handler::{call::CommandCall, properties::KeyPositions},
    node::{state::RespNode, wait_queues::QueuedClient},
};

/// A blocking command can wait on this many keys without reserving memory. Each further key needs a
/// reservation for its entry in the wait queue.
const UNRESERVED_KEYS_MAX: usize = 8;

/// A blocking command with the kind of collection that it waits for.
pub(crate) struct BlockingCall {
    pub(super) call: CommandCall,
    kind: CollectionKind,
    pub(super) timeout: Option<Duration>,
}

impl BlockingCall {
    /// Returns `None` if the command does not block, or has an error that its handler will report.
    pub(crate) fn parse(request: &RespRequest<'_>) -> Option<Self> {
        let waits = request.spec?.options.waits?;
        let call = request.call()?;
        let (kind, timeout) = waits(&call.arguments)?;
        Some(Self { call, kind, timeout })
    }

    /// Returns the memory that the command must reserve while it waits.
    pub(super) fn queue_bytes(&self) -> u64 {
        let key_count = self.call.spec.key_names(&self.call.arguments).count();
        (key_count.saturating_sub(UNRESERVED_KEYS_MAX) * ITEM_OVERHEAD_BYTES) as u64
    }

    /// Adds the client to the queues of the keys that the command waits for.
    pub(super) fn join_wait_queues<'a>(
        &self,
        node: &'a RespNode,
        database: DatabaseNumber,
    ) -> QueuedClient<'a> {
        // `BLMOVE` and `BRPOPLPUSH` wait only for their source key.
        let keys_max = if self.call.spec.keys == KeyPositions::FirstTwo { 1 } else { usize::MAX };
        let keys = self.call.keys(database).take(keys_max).map(|(key, _)| key);
        node.waiters.join(keys, self.kind, consumer_group(&self.call))
    }
}

/// Returns the consumer group that an `XREADGROUP` names.
fn consumer_group(call: &CommandCall) -> Option<Bytes> {
    if call.spec.keys != KeyPositions::GroupStreams {
        return None;
    }

    let (group, _consumer) =
        StreamRead::parse(&call.arguments, ReadCommand::ReadGroup).ok()?.group?;
    Some(group.clone())
}
