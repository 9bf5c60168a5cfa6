//! Executes the commands of one iteration, one run after another. Each run takes these steps:
//!
//! 1. `try_run` authorizes it and passes admission control.
//! 2. `dispatch` takes a shortcut if there is one, and otherwise turns the commands into operations.
//! 3. `execute` passes the operations to the executor, and buffers the replies.

use std::{io, sync::Arc, time::Instant};

use kvstore_service::{Caller, RejectionReason, Reservation};
use smallvec::SmallVec;

use super::{
    actions::ActionOutcome,
    blocking::{BlockedConnection, BlockingCall},
    fast_puts::{PutOutcome, put_all},
    main_loop::RespConnection,
    monitor,
    multi::{EndedBlock, ExecArrival},
    request::RespRequest,
    runs::{CommandRun, ConnectionPreview},
    slow_runs,
};
use crate::{
    data::databases::DatabaseNumber,
    error::CommandError,
    execution::{
        RunContext,
        executor::{Executor, may_be_applied},
        operation::{CommandResults, Operation, Operations},
    },
    handler::{
        call::CommandCall,
        command::CommandResult,
        properties::{CommandFlag, ConnectionAction},
    },
    node::client::ReplyMode,
    protocol::reply::Reply,
};

/// Lets a run have any number of commands that count toward the rate limit.
const NO_RATE_LIMIT: usize = usize::MAX;

enum RunOutcome {
    Executed,
    Rejected(CommandError),
}

/// The work that a run leaves to the executor.
struct RunWork {
    operations: SmallVec<Operation, 1>,
    /// The memory of the commands in `MULTI` blocks.
    reservations: SmallVec<Reservation, 1>,
    /// The database that is selected after the operations.
    database: DatabaseNumber,
}

/// Where the result of a request comes from.
pub(super) enum ReplySource {
    /// The result is already known, such as `QUEUED` or a syntax error.
    Ready(CommandResult),
    /// The request gets the result of the next operation.
    FromExecutor,
}

/// The requests that have no reply yet, each with the source of its result.
pub(super) struct Unanswered<'a, 'r> {
    requests: &'a [RespRequest<'r>],
    replies: &'a mut [ReplySource],
}

impl RespConnection<'_> {
    pub(super) async fn execute_pipeline(
        &mut self,
        mut requests: &[RespRequest<'_>],
    ) -> io::Result<()> {
        while let Some(first) = requests.first()
            && !self.closing.is_decided()
        {
            // This command's reply must not overtake the replies that wait behind a barrier.
            if self.subscriber.must_wait_for_barriers(first) {
                Box::pin(self.wait_for_barriers()).await?;
            }

            let started = Instant::now();
            let database = self.client.database;
            self.client.activity.start_command(first.name(), started);
            let run = if self.tracking.is_active() {
                Box::pin(self.execute_tracked_run(first, requests)).await?
            } else {
                self.execute_run(first, requests).await?
            };

            let (executed, remaining) =
                requests.split_at_checked(run.len).unwrap_or((requests, &[]));
            self.record_run(&run, executed, started, database);
            if self.tracking.is_active() || self.client.tracking.is_some() {
                Box::pin(self.tracking.update(self.node, &mut self.client, &self.multi, executed))
                    .await;
                Box::pin(self.send_invalidations()).await?;
            }

            if self.client.closes_after_reply {
                self.closing.decide();
            }
            requests = remaining;
        }
        Ok(())
    }

    /// Like [`Self::execute_run`], for a connection that tracks keys.
    async fn execute_tracked_run(
        &mut self,
        first: &RespRequest<'_>,
        requests: &[RespRequest<'_>],
    ) -> io::Result<CommandRun> {
        self.node.tracker.catch_up().await;
        self.send_invalidations().await?;

        let is_blocking = self.blocking_call(first).is_some();
        let begun =
            self.tracking.begin_run(self.node, &self.client, &self.multi, requests, is_blocking);
        let Some(tracked) = begun else { return self.execute_run(first, requests).await };

        let run = self.execute_run(first, tracked.candidates(requests)).await?;
        self.tracking.finish_run(tracked, &run).await;
        Ok(run)
    }

    /// Executes or rejects the run that starts with `first`, and returns it. If a run is
    /// rejected, only its first command gets the error, and the next run starts with the second.
    async fn execute_run(
        &mut self,
        first: &RespRequest<'_>,
        requests: &[RespRequest<'_>],
    ) -> io::Result<CommandRun> {
        let only_first = std::slice::from_ref(first);
        // A node that cannot serve fails commands at once, instead of letting each wait for the
        // cluster. Each command then forms its own run.
        let is_node_rejecting = self.closing.rejects_commands(self.node, &self.client);
        let candidates = if is_node_rejecting { only_first } else { requests };
        let mut run = self.next_run(candidates, NO_RATE_LIMIT);

        loop {
            let error = match self.try_run(first, requests, &mut run, is_node_rejecting).await? {
                RunOutcome::Executed => return Ok(run),
                RunOutcome::Rejected(error) => error,
            };

            // A command that does not use the store must not fail because of the ones after it. For
            // example, if `PING` and `GET` are rejected during an overload, `PING` is tried alone.
            let first_alone = self.next_run(only_first, NO_RATE_LIMIT);
            if run.len > 1 && first_alone.first_use_of_store.is_none() {
                run = first_alone;
                continue;
            }

            let error = self.multi.reject(self.node, &self.client, first, error);
            Box::pin(self.send_result(first, Err(error))).await?;
            return Ok(first_alone);
        }
    }

    #[inline]
    fn next_run(&self, requests: &[RespRequest<'_>], metered_max: usize) -> CommandRun {
        let preview = ConnectionPreview::of(&self.multi, &self.subscriber);
        CommandRun::take(preview, requests, metered_max)
    }

    /// Executes or rejects a run. If the rate limit admits only its first commands, this shortens
    /// it.
    async fn try_run(
        &mut self,
        first: &RespRequest<'_>,
        requests: &[RespRequest<'_>],
        run: &mut CommandRun,
        is_node_rejecting: bool,
    ) -> io::Result<RunOutcome> {
        let only_first = std::slice::from_ref(first);
        let caller = match self.authorize_run(first, run, is_node_rejecting) {
            Ok(caller) => caller,
            Err(error) => return Ok(RunOutcome::Rejected(error)),
        };

        // A blocking command passes admission control separately for each of its attempts.
        if let Some(call) = self.blocking_call(first) {
            self.show_to_monitors(only_first, self.client.database);
            Box::pin(self.block(&caller, first, call)).await?;
            return Ok(RunOutcome::Executed);
        }

        let node = self.node;
        let (session, admitted) = match node.service.enter_run(&caller, run.metered, run.demand()) {
            Ok(admission) => admission,
            Err(error) => return Ok(RunOutcome::Rejected(error.into())),
        };
        // The rate limit may have admitted only the first commands.
        if admitted < run.metered {
            *run = self.next_run(requests, admitted);
        }

        let requests = requests.get(..run.len).unwrap_or(only_first);
        self.dispatch(RunContext { node, session: &session, caller: &caller }, run, requests)
            .await?;
        Ok(RunOutcome::Executed)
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
        let is_exempt = spec.has(CommandFlag::NoAuth)
            || (spec.has(CommandFlag::Unmetered) && self.client.has_token());
        let caller = if is_exempt && run_len == 1 {
            Arc::clone(Caller::anonymous())
        } else {
            self.client.caller()?
        };

        let action = &spec.options.action;
        if self.subscriber.is_in_resp2_mode(self.client.version)
            && !matches!(action, Some(Subscribe(_) | Unsubscribe(_) | Ping | Quit | Reset))
        {
            let allowed = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
                allowed in this context";
            return Err(format!("ERR Can't execute '{}': {allowed}", spec.name).into());
        }

        Ok(caller)
    }

    /// Returns the request as a blocking call. A command in a `MULTI` block never blocks.
    #[inline]
    fn blocking_call(&self, request: &RespRequest<'_>) -> Option<BlockingCall> {
        if self.multi.is_in_block() { None } else { BlockingCall::parse(request) }
    }

    async fn block(
        &mut self,
        caller: &Arc<Caller>,
        request: &RespRequest<'_>,
        call: BlockingCall,
    ) -> io::Result<()> {
        let Self { node, socket, client, subscriber, closing, .. } = self;
        let blocked = BlockedConnection { node, caller, socket, client, subscriber, closing };
        let CommandResults { mut results, meter: _meter } = blocked.run(call).await?;
        self.send_result(request, results.pop().unwrap_or(Ok(Reply::NullArray))).await
    }

    /// Executes an admitted run, through a shortcut if there is one.
    async fn dispatch(
        &mut self,
        context: RunContext<'_>,
        run: &CommandRun,
        requests: &[RespRequest<'_>],
    ) -> io::Result<()> {
        let has_only_gets = run.gets == run.len;
        if has_only_gets && self.client.reply_mode == ReplyMode::On && !self.client.tracks_reads() {
            self.show_to_monitors(requests, self.client.database);
            return self.get_all(context, requests).await;
        }

        // `MONITOR` disables this shortcut. Commands are shown before they run, so `prepare` would
        // show them a second time if the shortcut fell back to the executor.
        // `NOLOOP` disables it too, because only a transaction reports its revision.
        let has_only_puts = run.puts == run.len;
        if has_only_puts
            && !self.node.monitors.is_active()
            && !self.client.skips_own_writes()
            && let PutOutcome::Finished(result) =
                put_all(context.session, self.client.database, requests).await
        {
            self.closing.pipeline().record_command(may_be_applied(&result));
            // While it waits for the client, the run does not count as a request in flight.
            let _paused = context.session.pause();
            for request in requests {
                self.send_result(request, result.clone()).await?;
            }
            return Ok(());
        }

        if let [request] = requests
            && request.action().is_some()
            && Box::pin(self.try_action(context, request)).await? == ActionOutcome::Answered
        {
            return Ok(());
        }

        let database = self.client.database;
        let mut work =
            RunWork { operations: SmallVec::new(), reservations: SmallVec::new(), database };
        let mut replies = SmallVec::<_, 4>::with_capacity(run.len);
        for (index, request) in requests.iter().enumerate() {
            let exec = if index < run.through_last_exec {
                ExecArrival::InThisRun
            } else {
                ExecArrival::Later
            };
            replies.push(self.prepare(&mut work, request, exec));
        }

        let operations = Operations::new(work.operations);
        self.execute(context, operations, Unanswered::new(requests, &mut replies)).await
    }

    /// Handles a request that only concerns the connection, or else adds its operation to `work`.
    fn prepare(
        &mut self,
        work: &mut RunWork,
        request: &RespRequest<'_>,
        exec: ExecArrival,
    ) -> ReplySource {
        let spec = match request.checked_spec() {
            Ok(spec) => spec,
            Err(error) => {
                return ReplySource::Ready(Err(self.multi.reject(
                    self.node,
                    &self.client,
                    request,
                    error,
                )));
            }
        };
        let call = CommandCall { spec, arguments: request.arguments().collect() };

        if self.multi.is_in_block() && spec.is_queued() {
            let result = self.multi.enqueue(self.node, call, exec);
            if result.is_err() {
                self.multi.abort();
            }
            return ReplySource::Ready(result);
        }

        self.show_to_monitors(std::slice::from_ref(request), work.database);
        work.database = call.database_after(work.database);

        match spec.options.action {
            Some(ConnectionAction::Multi) => ReplySource::Ready(self.multi.begin(self.node)),
            Some(ConnectionAction::Discard) => ReplySource::Ready(self.multi.discard()),
            Some(ConnectionAction::Unwatch) => {
                self.multi.unwatch();
                ReplySource::Ready(Ok(Reply::OK))
            }
            Some(ConnectionAction::Exec) => self.prepare_exec(work),
            _ => {
                work.operations.push(Operation::Command(call));
                ReplySource::FromExecutor
            }
        }
    }

    fn prepare_exec(&mut self, work: &mut RunWork) -> ReplySource {
        match self.multi.take_block() {
            Ok(EndedBlock::Runnable(operation, reservation)) => {
                work.operations.push(operation);
                work.reservations.push(reservation);
                ReplySource::FromExecutor
            }
            // The client sees a failed `WATCH` as a changed key.
            Ok(EndedBlock::WatchFailed) => ReplySource::Ready(Ok(Reply::NullArray)),
            Err(error) => ReplySource::Ready(Err(error)),
        }
    }

    /// Passes operations to the executor, and sends the replies in the order of their requests.
    pub(super) async fn execute(
        &mut self,
        context: RunContext<'_>,
        operations: Operations,
        mut unanswered: Unanswered<'_, '_>,
    ) -> io::Result<()> {
        let mut executor = Executor::new(context, self.client.shared_settings());
        executor.schedule(operations);

        loop {
            let socket = &self.socket;
            // `_meter` keeps the memory of the results reserved while they are sent.
            let CommandResults { results, meter: _meter } =
                executor.next(&|| socket.is_closed_by_peer()).await.unwrap_or_default();
            let is_executor_finished = results.is_empty();
            self.closing.pipeline().record_command(executor.may_have_written());
            self.client.adopt(executor.client());

            let mut results = results.into_iter();
            while let Some(large) = self.buffer_results(&mut unanswered, &mut results)? {
                let _paused = context.session.pause();
                Box::pin(self.socket.send(large, self.client.version)).await?;
            }

            if unanswered.requests.is_empty() {
                if executor.is_abandoned() {
                    self.closing.decide();
                }
                return Ok(());
            }
            if is_executor_finished {
                // Replies are missing, so the client would match later ones to the wrong commands.
                self.closing.decide();
                return Ok(());
            }

            // Sending a reply can change the mode of `CLIENT REPLY`, so the executor needs the
            // connection's current settings.
            executor.set_client(self.client.shared_settings());

            let _paused = context.session.pause();
            // A client that has closed only its sending side may still expect replies. The flush
            // fails if the client is really gone, which stops the rest of its reads.
            if executor.only_reads_remain() && self.socket.is_closed_by_peer() {
                self.socket.flush().await?;
            }
            tokio::task::consume_budget().await;
        }
    }

    /// Buffers the replies to the leading requests that have a result. Stops at a reply that is too
    /// large for the output buffer, and returns that reply.
    #[inline(always)]
    fn buffer_results(
        &mut self,
        unanswered: &mut Unanswered<'_, '_>,
        executor_results: &mut impl Iterator<Item = CommandResult>,
    ) -> io::Result<Option<Reply>> {
        while let Some((request, result)) = unanswered.pop_with_result(executor_results) {
            if let Some(large) = self.buffer_result(request, result)? {
                return Ok(Some(large));
            }
        }
        Ok(None)
    }

    /// Shows commands that are about to run to the node's monitors.
    #[inline]
    pub(super) fn show_to_monitors(&self, requests: &[RespRequest<'_>], database: DatabaseNumber) {
        if self.node.monitors.is_active() {
            monitor::show_requests(self.node, &self.client, &self.multi, requests, database);
        }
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
}

impl<'a, 'r> Unanswered<'a, 'r> {
    pub(super) const fn new(
        requests: &'a [RespRequest<'r>],
        replies: &'a mut [ReplySource],
    ) -> Self {
        Self { requests, replies }
    }

    /// Removes the first request and returns it with its result, unless it has no result yet.
    #[inline(always)]
    fn pop_with_result(
        &mut self,
        executor_results: &mut impl Iterator<Item = CommandResult>,
    ) -> Option<(&'a RespRequest<'r>, CommandResult)> {
        let request = self.requests.first()?;
        let result = match std::mem::replace(self.replies.first_mut()?, ReplySource::FromExecutor) {
            ReplySource::Ready(result) => result,
            ReplySource::FromExecutor => executor_results.next()?,
        };

        self.requests.split_off_first();
        self.replies.split_off_first_mut();
        Some((request, result))
    }
}
