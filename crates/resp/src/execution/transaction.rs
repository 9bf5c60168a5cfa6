//! Runs commands as one transaction on this node.

use std::{sync::Arc, time::Instant};

use kvstore_service::{Caller, ReadRequirement, Session, TransactionSpec, TransactionView};
use kvstore_types::{Key, Revision};

use crate::{
    commands::COMMAND_TABLE,
    data::databases::DatabaseNumber,
    error::{CommandError, REPLY_TOO_LARGE},
    handler::{
        command::{CommandCall, CommandContext, CommandResult, GroupState, RemovalBatch},
        deadline::Deadline,
        memory_meter::MemoryMeter,
    },
    limits::{REMOVAL_BATCH_ELEMENTS, REPLIES_BYTES_MAX, TRANSACTION_TIME_MAX},
    node::{client::ClientSettings, state::RespNode},
    protocol::reply::Reply,
};

/// The results of several commands, together with their memory reservation.
pub(crate) struct CommandResults {
    pub(crate) results: Vec<CommandResult>,
    pub(crate) meter: MemoryMeter,
}

impl CommandResults {
    pub(crate) fn new(results: Vec<CommandResult>) -> Self {
        Self { results, meter: MemoryMeter::default() }
    }

    /// Runs commands in order. A failed command does not affect the others, unless `aborts_all`
    /// returns `true` for its error.
    fn execute(
        context: &mut CommandContext<'_>,
        calls: &[CommandCall],
        aborts_all: fn(&CommandError) -> bool,
    ) -> Result<Self, CommandError> {
        let (mut results, mut wire_bytes) = (Vec::with_capacity(calls.len()), 0);
        for call in calls {
            context.check_deadline()?;
            let before = context.state.meter.bytes();
            let result = match context.call(call.spec, &call.arguments) {
                Err(error) if aborts_all(&error) => return Err(error),
                result => result,
            };
            let reply_bytes =
                result.as_ref().map_or_else(CommandError::memory_bytes, Reply::memory_bytes);
            wire_bytes += result.as_ref().map_or(reply_bytes, Reply::wire_bytes);
            if wire_bytes > REPLIES_BYTES_MAX {
                return Err(REPLY_TOO_LARGE);
            }
            context.state.meter.release_to(before + reply_bytes);
            context.charge(before + reply_bytes - context.state.meter.bytes())?;
            results.push(result);
        }
        context.state.hashes.evict_all(context.view)?;
        Ok(Self { results, meter: std::mem::take(&mut context.state.meter) })
    }
}

/// Everything that a node needs to run a transaction for a client.
#[derive(Clone)]
pub(crate) struct TransactionPlan {
    pub(crate) calls: Arc<[CommandCall]>,
    pub(crate) mode: TransactionMode,
    pub(crate) retries: u32,
}

#[derive(Clone)]
pub(crate) enum TransactionMode {
    /// The commands are independent, and each gets its own result.
    Pipeline,
    /// The commands of an `EXEC`, with the watched keys and their revisions. There is one result.
    Exec(Vec<(Key, Option<Revision>)>),
    /// One command that removes part of a range. If the command must be repeated, its reply is
    /// followed by a second result. That result is an array with the indexes for the next batch, if
    /// the command takes indexes.
    RemovalBatch,
}

impl TransactionMode {
    pub(crate) fn watched(&self) -> &[(Key, Option<Revision>)] {
        if let Self::Exec(watched) = self { watched } else { &[] }
    }

    fn run(
        &self,
        context: &mut CommandContext<'_>,
        calls: &[CommandCall],
    ) -> Result<CommandResults, CommandError> {
        let Self::Exec(watched) = self else {
            context.state.removal = matches!(self, Self::RemovalBatch).then_some(RemovalBatch {
                elements_left: REMOVAL_BATCH_ELEMENTS,
                is_incomplete: false,
                indexes: None,
            });
            let mut results =
                CommandResults::execute(context, calls, CommandError::is_resource_exhaustion)?;
            if let Some(batch) = context.state.removal.take().filter(|batch| batch.is_incomplete) {
                let indexes = batch.indexes.into_iter().flatten().map(Reply::Integer);
                results.results.push(Ok(Reply::Array(indexes.collect())));
            }
            return Ok(results);
        };
        for (key, revision) in watched {
            if !context.view.is_unchanged(key, *revision)? {
                return Ok(CommandResults::new(vec![Ok(Reply::NullArray)]));
            }
        }
        let aborts_all = |error: &CommandError| !matches!(error, CommandError::Text(_));
        let CommandResults { results, meter } =
            CommandResults::execute(context, calls, aborts_all)?;
        let replies =
            results.into_iter().map(|result| result.unwrap_or_else(CommandError::into_reply));
        Ok(CommandResults { results: vec![Ok(Reply::Array(replies.collect()))], meter })
    }
}

impl RespNode {
    /// Runs a transaction and applies its changes to the client's settings. Returns `None` if every
    /// attempt conflicts.
    pub(crate) async fn transact(
        self: &Arc<Self>,
        session: &Session<'_>,
        (caller, client): (&Arc<Caller>, &mut Arc<ClientSettings>),
        TransactionPlan { calls, mode, retries }: TransactionPlan,
    ) -> Result<Option<CommandResults>, CommandError> {
        let mut database = client.database;
        let watched = mode.watched().iter();
        let mut keys: Vec<_> =
            watched.map(|(key, _)| (key.clone(), ReadRequirement::Header)).collect();
        for call in &*calls {
            if let ("select", [number]) = (call.spec.name, &*call.arguments) {
                database = DatabaseNumber::parse(number).unwrap_or(database);
            }
            keys.extend(call.keys(database));
        }
        let may_block = calls.iter().any(|call| call.spec.may_block());
        let transaction = TransactionSpec {
            caller: Arc::clone(caller),
            keys,
            steps: calls.iter().map(CommandCall::steps).sum(),
            may_block,
            retries,
        };
        let (node, original_client) = (Arc::clone(self), Arc::clone(client));
        let closure = move |view: &mut TransactionView| {
            let (mut client, mut state, at) = (
                Arc::clone(&original_client),
                GroupState::default(),
                Instant::now() + TRANSACTION_TIME_MAX,
            );
            let deadline = &Deadline::at(view.time_limit().map_or(at, |limit| limit.min(at)));
            let result = mode.run(
                &mut CommandContext {
                    node: &node,
                    table: &COMMAND_TABLE,
                    client: &mut client,
                    view,
                    state: &mut state,
                    deadline,
                },
                &calls,
            );
            result.map(|result| (result, client, state.counted))
        };
        // Until `_counted` is dropped, the subscribers that `PUBLISH` counted as receivers cannot
        // finish unsubscribing. It can be dropped once the transaction has ended, because the
        // transaction's messages are in the log by then.
        let Some((result, new_client, _counted)) =
            session.transact(&self.transactions, transaction, closure).await?.transpose()?
        else {
            return Ok(None);
        };
        *client = new_client;
        Ok(Some(result))
    }
}
