//! Executes groups of pipelined writes. A group of unconditional puts is written as one batch, and
//! any other group as one transaction, so each group needs only one sync.

use std::{io, sync::Arc};

use kvstore_service::{BatchItemOutcome, BatchOutcome, Caller, RejectionReason, Session};
use kvstore_types::{Edit, Expiry, Patch, PatchError};

use crate::{
    commands::{increment_of, plain_puts, plain_ttl},
    connection::state::{RespConnection, RespRequest},
    error::{CommandError, NOT_INTEGER, OVERFLOW},
    execution::transaction::{CommandResults, TransactionMode, TransactionPlan},
    handler::command::{CommandCall, CommandResult, parse_integer},
    limits::{RETRIES_BEFORE_FALLBACK, RETRIES_MAX},
    protocol::reply::Reply,
};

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
            let plan = TransactionPlan { calls, mode: TransactionMode::Pipeline, retries };
            let results = match (self.transact(session, caller, plan).await, group, patch) {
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
                (Err(error), [request], _)
                    if error.may_succeed_individually()
                        && let Some(call) =
                            request.call().filter(|call| call.spec.removes_range()) =>
                {
                    CommandResults::new(vec![
                        Box::pin(self.remove_in_batches(session, caller, call)).await,
                    ])
                }
                (Err(error), ..) => CommandResults::new(vec![Err(error); group.len()]),
            };
            self.send_results(session, group, results).await?;
        }
        Ok(())
    }

    /// Runs one command as a transaction. The first result is the command's reply, and a removal
    /// batch may add a second result.
    pub(crate) async fn transact_one(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        (call, mode): (&CommandCall, TransactionMode),
    ) -> Result<CommandResults, CommandError> {
        let plan = TransactionPlan { calls: Arc::new([call.clone()]), mode, retries: RETRIES_MAX };
        let results =
            self.transact(session, caller, plan).await?.ok_or(RejectionReason::Contention)?;
        match results.results.first() {
            Some(Err(error)) => Err(error.clone()),
            _ => Ok(results),
        }
    }

    /// Removes a range of elements that is too large for one transaction. Like a large `DEL`, this
    /// is not atomic.
    async fn remove_in_batches(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        mut call: CommandCall,
    ) -> CommandResult {
        let (mut removed, mut has_begun) = (0, false);
        loop {
            let batch = self.transact_one(session, caller, (&call, TransactionMode::RemovalBatch));
            let mut results = match batch.await {
                Ok(results) => results.results.into_iter().flatten(),
                Err(error) if has_begun => {
                    let cause = error.into_text();
                    return Err(
                        format!("UNKNOWN only part of the range was removed: {cause}").into()
                    );
                }
                Err(error) => return Err(error),
            };
            let reply = match results.next() {
                Some(Reply::Integer(count)) => {
                    removed += count;
                    Reply::Integer(removed)
                }
                _ => Reply::OK,
            };
            let Some(Reply::Array(indexes)) = results.next() else { return Ok(reply) };
            for (argument, index) in call.arguments.iter_mut().skip(1).zip(indexes) {
                if let Reply::Integer(index) = index {
                    *argument = index.to_string().into();
                }
            }
            has_begun = true;
        }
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
                if conflicts.iter().any(|item| item.reason == PatchError::SumTooLarge) =>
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
