//! Executes the commands that have arrived on a connection. Consecutive commands that are executed
//! together are called a *run*. Each run passes admission control once, and the replies are sent in
//! command order.
//!
//! A run goes through these steps:
//!
//! 1. `execute_run` selects the commands, authorizes them and passes admission control. If that
//!    fails, only the first command gets the error, and the next run starts with the second one.
//! 2. `dispatch` tries the fast paths. Otherwise, `plan` turns each command into either a *known
//!    result*, such as `QUEUED` or a syntax error, or an *operation* for the executor.
//! 3. `execute` runs the operations, and merges their results with the known results.

use std::{io, sync::Arc, time::Instant};

use kvstore_service::{Caller, RejectionReason, Reservation, Session};
use smallvec::SmallVec;

use crate::{
    connection::{
        blocking::BlockingCall,
        runs::CommandRun,
        slow_runs,
        state::{RespConnection, RespRequest},
    },
    data::databases::DatabaseNumber,
    error::CommandError,
    execution::{
        executor::{Executor, may_be_applied},
        operation::{CommandResults, Operation, Operations},
    },
    handler::{
        command::{CommandCall, CommandResult},
        properties::{CommandFlag, ConnectionAction},
    },
    node::client::{ClientSettings, ReplyMode},
    protocol::reply::Reply,
};

/// Lets a run have any number of commands that count toward the rate limit.
const NO_RATE_LIMIT: usize = usize::MAX;

impl RespConnection<'_> {
    pub(crate) async fn execute_pipeline(
        &mut self,
        mut requests: &[RespRequest<'_>],
    ) -> io::Result<()> {
        while let Some(first) = requests.first()
            && !self.is_closing
        {
            // After an `UNSUBSCRIBE`, a barrier holds replies back until the messages that were
            // published earlier have been sent. This command's reply must not overtake those
            // replies.
            if self.must_wait_for_barriers(first) {
                Box::pin(self.wait_for_barriers()).await?;
            }

            let started = Instant::now();
            let database = self.client.database;
            self.client.activity.start_command(first.name(), started);
            let run = self.execute_run(first, requests).await?;

            let (executed, remaining) =
                requests.split_at_checked(run.len).unwrap_or((requests, &[]));
            self.record_run(&run, executed, started, database);

            self.is_closing |= self.client.closes_after_reply;
            requests = remaining;
        }
        Ok(())
    }

    /// Updates `CLIENT LIST`, the metrics and the slow log after a run that started in `database`.
    #[inline]
    fn record_run(
        &self,
        run: &CommandRun,
        executed: &[RespRequest<'_>],
        started: Instant,
        database: DatabaseNumber,
    ) {
        let Some((first, others)) = executed.split_first() else { return };
        if let Some(last) = others.last() {
            self.client.activity.start_command(last.name(), started);
        }

        // The time that a client chooses to wait is not latency.
        if BlockingCall::parse(first).is_some() {
            return;
        }

        let elapsed = started.elapsed();
        // The whole run counts as its first command that uses the store, or else as its first
        // command. Both values are indexes in the command table.
        let timed_index = run.first_use_of_store.unwrap_or(first.table_index);
        self.node.metrics.record_duration(timed_index, elapsed);
        self.node.service.log_if_slow(elapsed, || {
            slow_runs::describe("redis", executed, &self.client, database)
        });
    }

    /// Executes operations and sends the replies. `known_results` has one element for each request.
    /// A request whose element is `None` gets the result of the next operation.
    pub(crate) async fn execute(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        operations: Operations,
        mut requests: &[RespRequest<'_>],
        mut known_results: &mut [Option<CommandResult>],
    ) -> io::Result<()> {
        let mut executor = Executor::new(self.node, session, caller, Arc::clone(&self.client));
        executor.schedule(operations);

        loop {
            let stream = &self.socket.stream;
            let CommandResults { results, meter: _meter } =
                executor.next(&|| stream.is_closed_by_peer()).await.unwrap_or_default();
            self.pipeline.has_new_writes |= executor.may_have_written;
            self.adopt_settings(&executor.client);

            // The executor returns its results in groups, and `None` became an empty group above.
            let is_finished = results.is_empty();
            let mut results = results.into_iter();
            while let Some(large) =
                self.buffer_results(&mut requests, &mut known_results, &mut results)?
            {
                let _paused = session.pause();
                Box::pin(self.socket.send(large, self.client.version)).await?;
            }

            if is_finished || requests.is_empty() {
                // After a missing reply, the client would match all later replies to the wrong
                // commands.
                let has_missing_replies = !requests.is_empty();
                self.is_closing |= executor.is_abandoned || has_missing_replies;
                return Ok(());
            }

            // Sending a reply can change the mode of `CLIENT REPLY`, so the executor needs the
            // connection's current settings.
            executor.client = Arc::clone(&self.client);

            let _paused = session.pause();
            // Writing to a disconnected client fails, which stops the rest of its reads.
            if executor.only_reads_remain() && self.socket.stream.is_closed_by_peer() {
                self.socket.flush().await?;
            }
            tokio::task::consume_budget().await;
        }
    }

    /// Buffers the replies to the leading requests that have a result, and removes those requests.
    /// Stops at a reply that does not fit into the output buffer, and returns that reply.
    #[inline(always)]
    fn buffer_results(
        &mut self,
        requests: &mut &[RespRequest<'_>],
        known_results: &mut &mut [Option<CommandResult>],
        new_results: &mut impl Iterator<Item = CommandResult>,
    ) -> io::Result<Option<Reply>> {
        while let Some(request) = requests.first()
            && let Some(known) = known_results.first_mut()
        {
            let Some(result) = known.take().or_else(|| new_results.next()) else { break };
            requests.split_off_first();
            known_results.split_off_first_mut();

            if let Some(large) = self.buffer_result(request, result)? {
                return Ok(Some(large));
            }
        }
        Ok(None)
    }

    /// Makes the settings that the executed commands have changed those of the connection.
    #[inline]
    fn adopt_settings(&mut self, client: &Arc<ClientSettings>) {
        if !Arc::ptr_eq(&self.client, client) {
            self.client = Arc::clone(client);
            self.register();
        }
    }

    /// Executes or rejects the run that starts with `first`, and returns it.
    async fn execute_run(
        &mut self,
        first: &RespRequest<'_>,
        requests: &[RespRequest<'_>],
    ) -> io::Result<CommandRun> {
        let node = self.node;
        let only_first = std::slice::from_ref(first);
        // A node that cannot serve fails commands at once, instead of letting each wait for the
        // cluster. Each command then forms its own run.
        let is_node_rejecting = self.rejects_commands();
        let candidates = if is_node_rejecting { only_first } else { requests };
        let mut run = self.next_run(candidates, NO_RATE_LIMIT);

        // A successful run returns from inside the loop. After a failure, the run shrinks to its
        // first command. That command normally gets the error, but is tried once more on its own if
        // it does not use the store. For example, if `PING` and `GET` are rejected together because
        // of an overload, `PING` still succeeds.
        let error = loop {
            let error = match self.authorize_run(first, &run, is_node_rejecting) {
                Err(error) => error,
                Ok(caller) => {
                    if let Some(call) = self.blocking_call(first) {
                        self.show_to_monitors(only_first, self.client.database);
                        Box::pin(self.block(&caller, first, call)).await?;
                        return Ok(run);
                    }

                    match node.service.enter_run(&caller, run.metered, run.demand()) {
                        Err(error) => error.into(),
                        Ok((session, admitted)) => {
                            // `metered` is the number of commands that count toward the rate limit.
                            // If fewer were admitted, the run is shortened to fit.
                            if admitted < run.metered {
                                run = self.next_run(requests, admitted);
                            }

                            let requests = requests.get(..run.len).unwrap_or(only_first);
                            self.dispatch(&session, &caller, &run, requests).await?;
                            return Ok(run);
                        }
                    }
                }
            };

            // A command that does not use the store must not fail because of the ones after it.
            let had_several_commands = run.len > 1;
            run = self.next_run(only_first, NO_RATE_LIMIT);
            let may_succeed_alone = had_several_commands && run.first_use_of_store.is_none();
            if !may_succeed_alone {
                break error;
            }
        };

        let error = self.reject(first, error);
        Box::pin(self.send_result(first, Err(error))).await?;
        Ok(run)
    }

    /// Returns the request as a blocking call. A command in a `MULTI` block never blocks.
    #[inline]
    fn blocking_call(&self, request: &RespRequest<'_>) -> Option<BlockingCall> {
        if self.queue.is_some() { None } else { BlockingCall::parse(request) }
    }

    /// Like [`Self::authorize`], but also fails if the connection rejects all uses of the store.
    #[inline]
    fn authorize_run(
        &mut self,
        first: &RespRequest<'_>,
        run: &CommandRun,
        is_node_rejecting: bool,
    ) -> Result<Arc<Caller>, CommandError> {
        let caller = self.authorize(first, run.len);

        // Other commands still run, because libraries do not expect `MULTI` or `PING` to fail.
        if is_node_rejecting && run.first_use_of_store.is_some() {
            return Err(RejectionReason::NodeBehind.into());
        }
        caller
    }

    /// Checks the first command of a run, and returns the run's caller.
    fn authorize(
        &mut self,
        first: &RespRequest<'_>,
        run_len: usize,
    ) -> Result<Arc<Caller>, CommandError> {
        use ConnectionAction::{Ping, Quit, Reset, Subscribe, Unsubscribe};
        let spec = first.checked_spec()?;

        // A command such as `AUTH` needs no caller, so it runs as the anonymous one. That is only
        // possible if the command is alone, because a run's caller applies to all its commands.
        let is_exempt =
            spec.has(CommandFlag::NoAuth) || (spec.has(CommandFlag::Unmetered) && self.has_token());
        let caller = if is_exempt && run_len == 1 {
            Arc::clone(Caller::anonymous())
        } else {
            self.caller()?
        };

        let action = &spec.options.action;
        if self.is_resp2_subscriber()
            && !matches!(action, Some(Subscribe(_) | Unsubscribe(_) | Ping | Quit | Reset))
        {
            let allowed = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
                allowed in this context";
            return Err(format!("ERR Can't execute '{}': {allowed}", spec.name).into());
        }

        Ok(caller)
    }

    /// Executes an admitted run, on a fast path if there is one.
    async fn dispatch(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        run: &CommandRun,
        requests: &[RespRequest<'_>],
    ) -> io::Result<()> {
        let has_only_gets = run.gets == run.len;
        if has_only_gets && self.client.reply_mode == ReplyMode::On {
            self.show_to_monitors(requests, self.client.database);
            return self.get_all(session, caller, requests).await;
        }

        // `put_all` writes a run of unconditional puts as one batch, or returns `None` if they need
        // a transaction. Monitors could then see the commands twice, so they disable this path.
        let may_put_all = run.puts == run.len && !self.node.monitors.is_active();
        if may_put_all && let Some(result) = self.put_all(session, requests).await {
            self.pipeline.has_new_writes |= may_be_applied(&result);
            let _paused = session.pause();
            for request in requests {
                self.send_result(request, result.clone()).await?;
            }
            return Ok(());
        }

        if let [request] = requests
            && request.action().is_some()
        {
            let is_done = Box::pin(self.try_action(session, caller, request)).await?;
            if is_done {
                return Ok(());
            }
        }

        let database = self.client.database;
        let mut plan =
            RunPlan { operations: SmallVec::new(), reservations: SmallVec::new(), database };
        let mut known_results = SmallVec::<[_; 4]>::with_capacity(run.len);
        for (index, request) in requests.iter().enumerate() {
            // A command that is queued after the run's last `EXEC` stays in memory until a later
            // run.
            let outlives_run = index >= run.through_last_exec;
            known_results.push(self.plan(&mut plan, request, outlives_run).transpose());
        }

        let operations = Operations::new(plan.operations);
        self.execute(session, caller, operations, requests, &mut known_results).await
    }

    /// Returns the reply of a request that only concerns the connection. Any other request adds an
    /// operation to the plan.
    fn plan(
        &mut self,
        plan: &mut RunPlan,
        request: &RespRequest<'_>,
        outlives_run: bool,
    ) -> Result<Option<Reply>, CommandError> {
        let spec = request.checked_spec().map_err(|error| self.reject(request, error))?;
        let call = CommandCall { spec, arguments: request.arguments().collect() };

        if self.queue.is_some() && spec.is_queued() {
            let queued = self.enqueue(call, outlives_run);
            if queued.is_err() {
                self.abort();
            }
            return queued.map(Some);
        }

        self.show_to_monitors(std::slice::from_ref(request), plan.database);
        plan.database = call.database_after(plan.database);

        let operation = match spec.options.action {
            Some(ConnectionAction::Multi) => return self.multi().map(Some),
            Some(ConnectionAction::Discard) => return self.discard().map(Some),
            Some(ConnectionAction::Unwatch) => {
                self.watched = None;
                return Ok(Some(Reply::OK));
            }
            Some(ConnectionAction::Exec) => {
                let Some((block, reservation)) = self.take_block()? else {
                    // A `WATCH` has failed, which the client sees as a changed key.
                    return Ok(Some(Reply::NullArray));
                };
                plan.reservations.push(reservation);
                block
            }
            _ => Operation::Command(call),
        };

        plan.operations.push(operation);
        Ok(None)
    }
}

/// The work that a run leaves to the executor.
struct RunPlan {
    operations: SmallVec<[Operation; 1]>,
    /// The memory of the commands in `MULTI` blocks.
    reservations: SmallVec<[Reservation; 1]>,
    /// The database that is selected after the operations.
    database: DatabaseNumber,
}
