//! Executes the commands of one HTTP request, as if they had arrived on a new connection.
//! Consecutive commands that are executed together are called a *run*.
//!
//! The request's mode determines what a failed command does:
//!
//! - `Single`: The error of the only command fails the request.
//! - `Pipeline`: The error becomes the command's reply, and the later commands still run.
//! - `Transaction`: All commands run as one `EXEC`. If one is invalid or the transaction as a whole
//!   fails, the request fails. An error inside the reply of `EXEC` is that command's reply.

mod json_replies;

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kvstore_service::{
    Caller, Permission, RedisBatch, RedisBatchMode, RedisCommandRunner, RedisFailure,
    RejectionReason, ResourceDemand, Session,
};

use self::json_replies::JsonReplies;
use crate::{
    connection::{monitor_lines::monitor_writer, slow_runs, state::RespRequest},
    error::CommandError,
    execution::{
        executor::Executor,
        operation::{CommandResults, Operation, Operations},
    },
    handler::{
        command::{CommandCall, CommandResult, CommandSpec},
        properties::{CommandFlag, CommandKind, ConnectionAction},
    },
    limits::{FAILURE_BYTES_MAX, RUN_KEYS_MAX},
    node::client::ClientSettings,
    protocol::reply::Reply,
    server::RespServer,
};

impl RedisCommandRunner for RespServer {
    fn run<'a>(
        &'a self,
        session: &'a Session<'a>,
        caller: &'a Arc<Caller>,
        batch: RedisBatch,
    ) -> BoxFuture<'a, Result<Bytes, RedisFailure>> {
        Box::pin(async move {
            // Each request has its own ID, because a client's share of the scan cursors is small.
            let mut client = ClientSettings::new(rand::random(), batch.peer, Instant::now());
            client.may_flush_db0 = session.check(Permission::Admin).is_ok();
            client.user = caller.name().into();

            let requests = requests_of(&batch);
            let mut execution = BatchExecution {
                server: self,
                session,
                caller,
                client: Arc::new(client),
                mode: batch.mode,
                unanswered: &requests,
                replies: JsonReplies::new(&self.node.reply_budget, &batch),
            };

            match execution.execute_all(&batch.errors).await {
                Ok(()) => Ok(execution.replies.finish()),
                Err(error) => {
                    // The metrics count each command without a reply as failed.
                    for request in execution.unanswered {
                        request.count_reply(&self.node, &Reply::Error(Bytes::new()));
                    }
                    Err(failure(error))
                }
            }
        })
    }
}

struct BatchExecution<'a> {
    server: &'a RespServer,
    session: &'a Session<'a>,
    caller: &'a Arc<Caller>,
    client: Arc<ClientSettings>,
    mode: RedisBatchMode,
    /// The commands that have no reply yet. Replies are produced in order, so `answer` pairs each
    /// result with the first of these commands and removes that command.
    unanswered: &'a [RespRequest<'a>],
    replies: JsonReplies,
}

impl BatchExecution<'_> {
    async fn execute_all(&mut self, errors: &BTreeMap<usize, String>) -> Result<(), CommandError> {
        let calls = self.admit_and_check(errors);

        if self.mode == RedisBatchMode::Transaction {
            let calls = calls.into_iter().collect::<Result<_, _>>()?;
            let watched_keys = Vec::new();
            return self.execute(vec![Operation::Exec(calls, watched_keys)]).await;
        }

        let mut run = Vec::new();
        let mut run_keys = 0;
        for call in calls {
            let keys = keys_in_run(&call);
            // An invalid command always ends the run here (see `keys_in_run`), so the earlier
            // commands are answered before its error is.
            if run_keys + keys > RUN_KEYS_MAX {
                self.execute(std::mem::take(&mut run)).await?;
                run_keys = 0;
            }

            run_keys += keys;

            match call {
                Ok(call) => run.push(Operation::Command(call)),
                Err(error) => self.answer(Err(error))?,
            }
        }

        self.execute(run).await
    }

    /// Returns the call of each command, or the error that the command gets instead. `errors` has
    /// the messages for the commands that could not be parsed, by their index.
    fn admit_and_check(
        &self,
        errors: &BTreeMap<usize, String>,
    ) -> Vec<Result<CommandCall, CommandError>> {
        // The first command was admitted with the HTTP request. The others only have to pass the
        // rate limit, so the new session is dropped. `rejection` is the error for those that do not
        // pass.
        let further = self.unanswered.len().saturating_sub(1);
        let (further_admitted, rejection) =
            match self.session.enter_run(self.caller, further, ResourceDemand::Control) {
                Ok((_, admitted)) => (admitted, CommandError::from(RejectionReason::RateLimited)),
                Err(error) => (0, error.into()),
            };
        let admitted = 1 + further_admitted;

        let mut calls = Vec::with_capacity(self.unanswered.len());
        for (index, request) in self.unanswered.iter().enumerate() {
            calls.push(match errors.get(&index) {
                Some(error) => Err(error.clone().into()),
                None if index < admitted => self.check(request),
                None => Err(rejection.clone()),
            });
        }
        calls
    }

    /// Rejects a command that is invalid or needs a connection.
    fn check(&self, request: &RespRequest<'_>) -> Result<CommandCall, CommandError> {
        let node = &self.server.node;
        let spec = request.checked_spec().inspect_err(|_| request.log_if_unsupported(node))?;
        let call = CommandCall { spec, arguments: request.arguments().collect() };

        match self.reason_to_reject(&call) {
            Some(reason) => Err(format!("ERR '{}' {reason}", spec.name).into()),
            None => Ok(call),
        }
    }

    /// Returns why a valid command cannot run over HTTP, or `None` if it can.
    fn reason_to_reject(&self, call: &CommandCall) -> Option<&'static str> {
        use ConnectionAction::{Discard, Exec, Multi, Unwatch, Watch};
        let CommandCall { spec, arguments } = call;

        if matches!(spec.options.action, Some(Multi | Exec | Discard | Watch | Unwatch)) {
            Some("is not available over HTTP; send the transaction to /multi-exec, or use a script")
        } else if matches!(spec.kind, CommandKind::Mode | CommandKind::Session) {
            Some("is not available over HTTP because it needs a connection; use the Redis port")
        } else if spec.options.waits.is_some_and(|waits| waits(arguments).is_some()) {
            Some("cannot block over HTTP; use its non-blocking form, or the Redis port")
        } else if spec.has(CommandFlag::Selects) && self.mode == RedisBatchMode::Single {
            Some("lasts for only one request over HTTP; send it at the start of a pipeline")
        } else {
            None
        }
    }

    /// Executes the next unanswered commands as one run.
    async fn execute(&mut self, operations: Vec<Operation>) -> Result<(), CommandError> {
        if operations.is_empty() {
            return Ok(());
        }
        let Some(first) = self.unanswered.first() else { return Ok(()) };

        let count = operations.iter().flat_map(Operation::calls).count();
        let requests = self.unanswered.get(..count).unwrap_or_default();
        let database = self.client.database;

        let started = Instant::now();
        let result = self.execute_run(operations).await;
        let elapsed = started.elapsed();

        let node = &self.server.node;
        node.metrics.record_duration(first.table_index, elapsed);
        node.service
            .log_if_slow(elapsed, || slow_runs::describe("http", requests, &self.client, database));
        result
    }

    async fn execute_run(&mut self, operations: Vec<Operation>) -> Result<(), CommandError> {
        let node = &self.server.node;
        if node.monitors.is_active() {
            self.show_to_monitors(&operations);
        }

        let is_bulk_delete =
            matches!(&*operations, [Operation::Command(call)] if call.deletes_in_batches());
        let mut executor = Executor::new(node, self.session, self.caller, Arc::clone(&self.client));
        executor.schedule(Operations::new(operations));

        let is_disconnected = &|| false;
        while let Some(CommandResults { results, meter: _meter }) =
            executor.next(is_disconnected).await
        {
            for result in results {
                self.answer_operation(result, is_bulk_delete)?;
            }
            tokio::task::consume_budget().await;
        }

        self.client = Arc::clone(&executor.client);
        Ok(())
    }

    /// Replies to the commands of one operation, which is a single command or a whole transaction.
    fn answer_operation(
        &mut self,
        result: CommandResult,
        is_bulk_delete: bool,
    ) -> Result<(), CommandError> {
        match result {
            Ok(Reply::Array(replies)) if self.mode == RedisBatchMode::Transaction => {
                replies.into_iter().try_for_each(|reply| self.answer(Ok(reply)))
            }
            // A bulk delete commits several batches, and a rejection does not undo the earlier
            // ones.
            Err(error) if is_bulk_delete && error.reason().is_some() => {
                self.answer(Err(unknown("some keys may have been deleted", error)))
            }
            result => self.answer(result),
        }
    }

    fn show_to_monitors(&self, operations: &[Operation]) {
        let mut show = monitor_writer(&self.server.node, self.client.peer, self.client.database);
        let calls = operations.iter().flat_map(Operation::calls);
        for (request, call) in self.unanswered.iter().zip(calls) {
            show(request.argument(0), call);
        }
    }

    /// Adds the next command's result to the response, or returns an error that fails the request.
    fn answer(&mut self, result: CommandResult) -> Result<(), CommandError> {
        let Some((request, later_requests)) = self.unanswered.split_first() else { return Ok(()) };

        // Only a pipeline continues after a failed command.
        let reply = match result {
            Ok(reply) => reply,
            Err(error) if self.mode == RedisBatchMode::Pipeline => error.into_reply(),
            Err(error) => return Err(error),
        };
        if self.mode == RedisBatchMode::Single
            && let Reply::Error(text) = &reply
        {
            return Err(String::from_utf8_lossy(text).into_owned().into());
        }

        request.count_reply(&self.server.node, &reply);
        self.unanswered = later_requests;
        self.replies.push(reply).or_else(|error| self.report_dropped_reply(request, error))
    }

    /// Reports an error in place of a reply that does not fit into the response.
    fn report_dropped_reply(
        &mut self,
        request: &RespRequest<'_>,
        mut error: CommandError,
    ) -> Result<(), CommandError> {
        if request.spec.is_some_and(CommandSpec::may_write) {
            error = unknown("the command may have been applied, but its reply was dropped", error);
        }
        if self.mode == RedisBatchMode::Single {
            return Err(error);
        }
        self.replies.push_short_error(&error.into_text());
        Ok(())
    }
}

fn requests_of(batch: &RedisBatch) -> Vec<RespRequest<'_>> {
    batch.commands.iter().map(|ranges| RespRequest::new(&batch.bytes, ranges)).collect()
}

/// Returns how many keys a command adds to its run. A command that is invalid or cannot share a run
/// counts as more than a full run, which separates it from the commands before and after it.
fn keys_in_run(call: &Result<CommandCall, CommandError>) -> usize {
    const MORE_THAN_A_RUN: usize = RUN_KEYS_MAX + 1;
    match call {
        Ok(call) if call.spec.can_share_run() => call.spec.keys_max(call.len_with_name()),
        _ => MORE_THAN_A_RUN,
    }
}

/// Wraps an error whose own code would claim that nothing was applied.
fn unknown(effect: &str, cause: CommandError) -> CommandError {
    format!("UNKNOWN {effect}: {}", cause.into_text()).into()
}

fn failure(error: CommandError) -> RedisFailure {
    let mut failure = RedisFailure::default();
    failure.is_from_server = !matches!(error, CommandError::Text(_));
    failure.reason = error.reason();
    failure.text = error.into_text();
    failure.text.truncate(failure.text.floor_char_boundary(FAILURE_BYTES_MAX));
    failure
}
