//! Executes the commands of one HTTP request, as if they had arrived on a new connection. A
//! transaction runs as one `EXEC`. Other commands are divided into runs, like those of a pipeline.

mod answers;
mod checks;
mod json_replies;

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kvstore_service::{
    Caller, Permission, RedisBatch, RedisBatchMode, RedisCommandRunner, RedisFailure, Session,
};

use self::json_replies::JsonReplies;
use crate::{
    connection::{monitor::monitor_writer, request::RespRequest, slow_runs},
    error::CommandError,
    execution::{
        RunContext,
        disconnect::IGNORE_DISCONNECT,
        executor::Executor,
        operation::{CommandResults, Operation, Operations, Watch},
    },
    handler::call::CommandCall,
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
            client.is_over_http = true;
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
    /// `errors` has the parse errors of a pipeline's commands, by the index of the command.
    async fn execute_all(&mut self, errors: &BTreeMap<usize, String>) -> Result<(), CommandError> {
        let calls = self.admit_and_check(errors);

        if self.mode == RedisBatchMode::Transaction {
            let calls = calls.into_iter().collect::<Result<_, _>>()?;
            return self.execute(vec![Operation::Exec(calls, Watch::default())]).await;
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

        let context = RunContext { node, session: self.session, caller: self.caller };
        let mut executor = Executor::new(context, Arc::clone(&self.client));
        executor.schedule(Operations::new(operations));

        while let Some(CommandResults { results, meter: _meter }) =
            executor.next(IGNORE_DISCONNECT).await
        {
            for result in results {
                self.answer_operation(result)?;
            }
            tokio::task::consume_budget().await;
        }

        self.client = Arc::clone(executor.client());
        Ok(())
    }

    fn show_to_monitors(&self, operations: &[Operation]) {
        let mut show = monitor_writer(&self.server.node, self.client.peer, self.client.database);
        let calls = operations.iter().flat_map(Operation::calls);
        for (request, call) in self.unanswered.iter().zip(calls) {
            show(request.argument(0), call);
        }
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

fn failure(error: CommandError) -> RedisFailure {
    let mut failure = RedisFailure::default();
    failure.is_from_server = !matches!(error, CommandError::Text(_));
    failure.reason = error.reason();
    failure.text = error.into_text();
    failure.text.truncate(failure.text.floor_char_boundary(FAILURE_BYTES_MAX));
    failure
}
