//! Recognizes a command that blocks, and finds the keys that it waits for.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kvstore_service::{Caller, ReadRequirement, Session};
use kvstore_structures::{Collection, ViewError, format_stream_id};
use kvstore_types::{CollectionKind, Consistency, limits::ITEM_OVERHEAD_BYTES};

use crate::{
    commands::{ReadCommand, StreamRead},
    connection::request::RespRequest,
    data::databases::DatabaseNumber,
    error::CommandError,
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

    /// Replaces each `$` of an `XREAD` with its stream's last ID, which must not move while the
    /// client waits.
    pub(super) async fn resolve_last_ids(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        database: DatabaseNumber,
    ) -> Result<(), CommandError> {
        let call = &mut self.call;
        if call.spec.keys != KeyPositions::Streams {
            return Ok(());
        }

        let names = StreamRead::parse(&call.arguments, ReadCommand::Read)?.names.to_vec();
        // The arguments end with one ID for each stream.
        let first_id = call.arguments.len() - names.len();
        let mut unresolved = Vec::new();
        for (name, id) in names.iter().zip(call.arguments.iter_mut().skip(first_id)) {
            if **id == *b"$" {
                unresolved.push((database.key(name)?, id));
            }
        }
        if unresolved.is_empty() {
            return Ok(());
        }

        let keys = unresolved.iter().map(|(key, _)| (key.clone(), ReadRequirement::Value));
        let key_capacity = 0;
        let mut view = session.view(caller, key_capacity);
        let is_one_command = true;
        session
            .load_view(&mut view, keys.collect(), Consistency::Linearizable, is_one_command)
            .await?;

        for (key, id) in unresolved {
            match Collection::open(&mut view, key, CollectionKind::Stream) {
                Ok(stream) => *id = format_stream_id(stream.last_id()).into(),
                // Leave this error to the `XREAD` handler, which reports errors in argument order.
                Err(ViewError::WrongType) => {}
                Err(error) => return Err(error.into()),
            }
            tokio::task::consume_budget().await;
        }
        Ok(())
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
