//! Executes groups of pipelined writes. A group of unconditional puts is written as one batch, and
//! any other group as one transaction, so each group needs only one sync.

use std::{io, sync::Arc, time::Instant};

use kvstore_service::{
    BatchItemOutcome, BatchOutcome, Caller, ReadRequirement, RejectionReason, Session,
    TransactionSpec, TransactionView,
};
use kvstore_types::{Edit, Expiry, Key, Patch, Unfit};

use crate::{
    command::{CommandCall, CommandContext, CommandResult, GroupState, parse_integer},
    commands::{COMMAND_TABLE, increment_of, plain_puts, plain_ttl},
    connection::{RespConnection, RespRequest},
    deadline::Deadline,
    error::{CommandError, NOT_INTEGER, OVERFLOW, REPLY_TOO_LARGE},
    limits::{REPLIES_BYTES_MAX, RETRIES_BEFORE_FALLBACK, RETRIES_MAX, TRANSACTION_TIME_MAX},
    memory_meter::MemoryMeter,
    reply::Reply,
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
    pub(crate) fn execute(
        context: &mut CommandContext<'_>,
        calls: &[CommandCall],
        aborts_all: fn(&CommandError) -> bool,
    ) -> Result<Self, CommandError> {
        let mut results = Vec::with_capacity(calls.len());
        for call in calls {
            context.check_deadline()?;
            let before = context.state.meter.bytes();
            let result = match context.call(call.spec, &call.arguments) {
                Err(error) if aborts_all(&error) => return Err(error),
                result => result,
            };
            let reply_bytes =
                result.as_ref().map_or_else(CommandError::memory_bytes, Reply::memory_bytes);
            if before + reply_bytes > REPLIES_BYTES_MAX {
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

/// The parts of a transaction that are known before it runs.
pub(crate) struct TransactionPlan {
    pub(crate) calls: Arc<[CommandCall]>,
    /// Keys to load in addition to the keys of the calls.
    pub(crate) watched: Vec<Key>,
    pub(crate) retries: u32,
}

impl RespConnection<'_> {
    /// Sends each result as the reply to the corresponding command in `group`. If there are fewer
    /// results than commands, the remaining commands get no reply from this call.
    pub(crate) async fn send_results(
        &mut self,
        session: &Session<'_>,
        group: &[RespRequest<'_>],
        answers: CommandResults,
    ) -> io::Result<()> {
        let CommandResults { results, meter: _meter } = answers;
        let _paused = session.pause();
        for (request, result) in group.iter().zip(results) {
            self.send_result(request, result).await?;
        }
        Ok(())
    }

    /// Writes a group of unconditional puts as one batch, without reading first. Returns `None` and
    /// writes nothing if the commands need a transaction.
    pub(crate) async fn put_all(
        &self,
        session: &Session<'_>,
        requests: &[RespRequest<'_>],
    ) -> Option<CommandResult> {
        let (mut puts, mut arguments, now_ms) = (
            Vec::with_capacity(requests.len()),
            Vec::new(),
            session.store_clock().as_micros() / 1_000,
        );
        for request in requests {
            arguments.clear();
            arguments.extend(request.arguments());
            plain_puts(request.spec?.name, &arguments, self.client.database, now_ms, &mut puts)?;
        }
        session
            .put_all(&self.node.transactions, puts)
            .await
            .map(|is_done| is_done.then_some(Reply::OK))
            .map_err(CommandError::from)
            .transpose()
    }

    /// Runs writes or a script as one transaction. The commands of a pipeline are independent, so a
    /// group that fails as a whole is split and retried.
    pub(crate) async fn transact_all(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        requests: &[RespRequest<'_>],
    ) -> io::Result<()> {
        let mut groups = vec![requests];
        while let Some(group) = groups.pop() {
            let calls: Arc<[CommandCall]> = group.iter().filter_map(RespRequest::call).collect();
            let patch = if let [call] = &*calls { equivalent_patch(session, call) } else { None };
            let retries = if patch.is_some() || group.len() > 1 {
                RETRIES_BEFORE_FALLBACK
            } else {
                RETRIES_MAX
            };
            let plan = TransactionPlan { calls, watched: Vec::new(), retries };
            let body = |context: &mut CommandContext<'_>, calls: &[CommandCall]| {
                CommandResults::execute(context, calls, CommandError::is_resource_exhaustion)
            };
            let results = match (self.transact(session, caller, plan, body).await, group, patch) {
                (Ok(Some(results)), ..) => results,
                (Ok(None), [request], Some(patch)) => CommandResults::new(vec![
                    self.apply_patch(session, request.argument(1), patch).await,
                ]),
                (Ok(None), [_], None) => {
                    CommandResults::new(vec![Err(RejectionReason::Contention.into())])
                }
                // Halving isolates the contended commands with far fewer syncs than running each
                // command separately.
                (Ok(None), ..) => {
                    groups.extend(group.chunks(group.len().div_ceil(2)).rev());
                    continue;
                }
                (Err(error), [_, _, ..], _) if error.may_succeed_individually() => {
                    groups.extend(group.chunks(1).rev());
                    continue;
                }
                (Err(error), ..) => CommandResults::new(vec![Err(error); group.len()]),
            };
            self.send_results(session, group, results).await?;
        }
        Ok(())
    }

    /// Runs `body` as a transaction. Returns `None` if every attempt conflicts.
    pub(crate) async fn transact<T: Send + 'static>(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        TransactionPlan { calls, watched, retries }: TransactionPlan,
        body: impl Fn(&mut CommandContext<'_>, &[CommandCall]) -> Result<T, CommandError>
        + Send
        + 'static,
    ) -> Result<Option<T>, CommandError> {
        let mut database = self.client.database;
        let mut keys: Vec<_> =
            watched.into_iter().map(|key| (key, ReadRequirement::Header)).collect();
        for call in &*calls {
            if let ("select", [number]) = (call.spec.name, &*call.arguments) {
                database = crate::databases::DatabaseNumber::parse(number).unwrap_or(database);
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
        let (node, original_client) = (Arc::clone(self.node), Arc::clone(&self.client));
        let closure = move |view: &mut TransactionView| {
            let (mut client, mut state, at) = (
                Arc::clone(&original_client),
                GroupState::default(),
                Instant::now() + TRANSACTION_TIME_MAX,
            );
            let deadline = &Deadline::at(view.time_limit().map_or(at, |limit| limit.min(at)));
            let result = body(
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
        let Some((result, client, _counted)) =
            session.transact(&self.node.transactions, transaction, closure).await?.transpose()?
        else {
            return Ok(None);
        };
        self.client = client;
        Ok(Some(result))
    }

    async fn apply_patch(&self, session: &Session<'_>, name: &[u8], patch: Patch) -> CommandResult {
        let is_increment = patch.edit != Edit::Keep;
        match session.patch_key(self.client.database.key(name)?, patch).await? {
            result if !is_increment => Ok(matches!(result, BatchOutcome::Committed { .. }).into()),
            BatchOutcome::Committed { items, .. } => match items.first() {
                Some(BatchItemOutcome::Stored(entry)) => {
                    parse_integer(entry.value.as_deref().unwrap_or_default()).map(Reply::Integer)
                }
                _ => Err(NOT_INTEGER),
            },
            BatchOutcome::PatchConflict(conflicts)
                if conflicts.iter().any(|item| item.reason == Unfit::SumTooLarge) =>
            {
                Err(OVERFLOW)
            }
            BatchOutcome::PatchConflict(_) | BatchOutcome::ConditionFailed(_) => Err(NOT_INTEGER),
        }
    }
}

/// Returns the patch that has the same effect as a command, if there is one. A patch cannot
/// conflict, even on a key that several nodes write.
fn equivalent_patch(
    session: &Session<'_>,
    CommandCall { spec, arguments }: &CommandCall,
) -> Option<Patch> {
    let (edit, expiry) = match increment_of(spec.name, arguments) {
        Some(delta) => (Edit::Increment(delta.ok()?), Expiry::Keep),
        None => (
            Edit::Keep,
            Expiry::Set(Some(plain_ttl(
                spec.name,
                arguments,
                session.store_clock().as_micros() / 1_000,
            )?)),
        ),
    };
    Some(Patch { edit, expiry, value_bytes_max: session.limits().value_bytes_max })
}
