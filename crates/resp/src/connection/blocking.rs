//! Blocking commands, which repeat an ordinary attempt until it finds something. Between attempts,
//! a connection holds no session, lock or thread. A timeout never cancels an attempt that has
//! started, so it cannot lose an element.
//!
//! A client joins the wait queues of its keys, and then repeats these steps:
//!
//! 1. The client makes an attempt. A result or a permanent error ends the command.
//! 2. If the attempt found nothing, the client sleeps until a change of a key wakes it, usually
//!    with a *turn*. The next woken client cannot start until that turn is dropped, which keeps
//!    the clients in order. After a retryable error, the client sleeps for a fixed time instead.
//! 3. The client acquires a *permit*, which limits the number of concurrent repeated attempts.
//!
//! In a nested result, the outer `io::Error` closes the connection, and the inner error is a reply.

use std::{
    future::{pending, poll_fn},
    io,
    sync::{Arc, atomic::Ordering},
    task::Poll,
    time::Duration,
};

use bytes::Bytes;
use kvstore_net::DropReason;
use kvstore_service::{
    Caller, Collection, ReadRequirement, RejectionReason, ResourceDemand, ServiceError, Session,
    ViewError, format_stream_id,
};
use kvstore_types::{CollectionKind, Consistency, limits::ITEM_OVERHEAD_BYTES};
use tokio::{
    sync::SemaphorePermit,
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::CancellationToken;

use crate::{
    commands::stream_options::StreamRead,
    connection::state::{RespConnection, RespRequest},
    data::databases::DatabaseNumber,
    error::CommandError,
    execution::{
        executor::Executor,
        operation::{CommandResults, Operations},
    },
    handler::{command::CommandCall, properties::KeyPositions},
    limits::{BLOCKED_RETRY_INTERVAL, DISCONNECT_CHECK_INTERVAL},
    node::{
        client_activity::Interruption,
        memory_shares::waiting_commands_full,
        state::RespNode,
        wait_queues::{QueuedClient, WakeTurn},
    },
    protocol::reply::Reply,
};

/// A blocking command can wait on this many keys without reserving memory. Each further key needs a
/// reservation for its entry in the wait queue.
const UNRESERVED_KEYS_MAX: usize = 8;

const UNBLOCKED: CommandError = CommandError::text("UNBLOCKED client unblocked via CLIENT UNBLOCK");

/// A blocking command with the kind of collection that it waits for.
pub(crate) struct BlockingCall {
    call: CommandCall,
    kind: CollectionKind,
    timeout: Option<Duration>,
}

/// The outcome of one attempt.
enum AttemptOutcome {
    /// The command ends with this result.
    Finished(Result<CommandResults, CommandError>),
    FoundNothing,
    /// The attempt failed with an error that a later attempt may not get.
    Retryable(CommandError),
}

/// What a client does after it has waited for a change.
enum NextStep<'a> {
    TryAgain(Option<WakeTurn>, Option<SemaphorePermit<'a>>),
    End(WaitEnd),
}

/// Why a client has stopped waiting although its keys have not changed.
enum WaitEnd {
    TimedOut,
    Stopping,
    /// The node cannot serve, so its clients must use another one.
    Released,
    Revoked,
    Unblocked,
}

impl BlockingCall {
    /// Returns `None` if the command does not block, or has an error that its handler will report.
    pub(crate) fn parse(request: &RespRequest<'_>) -> Option<Self> {
        let waits = request.spec?.options.waits?;
        let call = request.call()?;
        let (kind, timeout) = waits(&call.arguments)?;
        Some(Self { call, kind, timeout })
    }
}

impl RespConnection<'_> {
    /// Runs a blocking command and sends its reply.
    pub(crate) async fn block(
        &mut self,
        caller: &Arc<Caller>,
        request: &RespRequest<'_>,
        blocking: BlockingCall,
    ) -> io::Result<()> {
        // Send the earlier replies before joining the wait queues. Otherwise a client that does not
        // read its replies could stall at the front of a queue and delay the clients behind it.
        self.socket.flush().await?;

        let writes = blocking.call.spec.writes();
        let has_memory = self.socket.charge_input_to(&self.node.shares.waiting_commands);
        let result = if has_memory {
            self.repeat_attempts(caller, blocking).await?
        } else {
            Err(waiting_commands_full())
        };
        // The connection no longer waits, so its input counts toward the ordinary budget again.
        self.socket.charge_input_to(self.node.service.budget());

        let has_found_something = result.as_ref().is_ok_and(|results| !is_empty(results));
        self.pipeline.has_new_writes |= writes && has_found_something;

        let CommandResults { mut results, meter: _meter } =
            result.unwrap_or_else(|error| CommandResults::one(Err(error)));
        self.send_result(request, results.pop().unwrap_or(Ok(Reply::NullArray))).await
    }

    /// Returns the command's result once an attempt finds something or the wait ends.
    async fn repeat_attempts(
        &mut self,
        caller: &Arc<Caller>,
        BlockingCall { mut call, kind, timeout }: BlockingCall,
    ) -> io::Result<Result<CommandResults, CommandError>> {
        let node = self.node;
        let key_count = call.spec.key_names(&call.arguments).count();
        let bytes = key_count.saturating_sub(UNRESERVED_KEYS_MAX) * ITEM_OVERHEAD_BYTES;
        let Some(_reservation) = node.shares.waiting_commands.reserve(bytes as u64) else {
            return Ok(Err(waiting_commands_full()));
        };

        let mut queued = join_wait_queues(node, &call, self.client.database, kind, key_count);
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        // The first attempt that is admitted sets this to 0, so the rate limit counts the command
        // only once. The very first attempt needs neither a turn nor a permit.
        let mut commands_to_admit = 1;
        let mut turn = None;
        let mut permit = None;
        // A cluster node that is cut off is not told about new elements, so the client makes one
        // more attempt before it reports a timeout.
        let mut needs_last_attempt = node.service.is_replicated();

        let result = loop {
            queued.begin_attempt();
            let attempt = Box::pin(self.attempt(caller, &mut call, &mut commands_to_admit));
            // The first poll queues the attempt for the key's lock. Dropping the turn only after
            // that poll keeps the next woken client from overtaking this one.
            let (attempt, ()) = tokio::join!(biased; attempt, async { drop(turn) });
            drop(permit);

            let failure = match self.outcome_of(attempt)? {
                AttemptOutcome::Finished(result) => break result,
                AttemptOutcome::FoundNothing => None,
                AttemptOutcome::Retryable(error) => Some(error),
            };

            let found_nothing = failure.is_none();
            self.client.activity.set_blocked(true);
            queued.block(&node.service, found_nothing);

            match self.wait_for_change(caller, &queued, found_nothing, deadline).await? {
                NextStep::TryAgain(next_turn, next_permit) => {
                    turn = next_turn;
                    permit = next_permit;
                }
                NextStep::End(WaitEnd::TimedOut) if found_nothing && needs_last_attempt => {
                    needs_last_attempt = false;
                    turn = None;
                    permit = queued.permit_attempt().await;
                }
                NextStep::End(end) => break self.result_of_wait(end, failure, deadline)?,
            }
        };

        drop(queued);
        self.client.activity.set_blocked(false);
        Ok(result)
    }

    /// Decides whether an attempt ends the command. Fails if the connection must be closed.
    fn outcome_of(
        &mut self,
        attempt: Result<CommandResults, CommandError>,
    ) -> io::Result<AttemptOutcome> {
        let error = match attempt {
            Ok(results) if is_empty(&results) => return Ok(AttemptOutcome::FoundNothing),
            Ok(results) => return Ok(AttemptOutcome::Finished(Ok(results))),
            Err(error) => error,
        };

        // Keep waiting after a retryable error, because the workers of several job queue libraries
        // exit when they receive one.
        if error.is_retryable() {
            return Ok(AttemptOutcome::Retryable(error));
        }

        let error = if error.is_outcome_unknown() { self.close_or_reply(error)? } else { error };
        Ok(AttemptOutcome::Finished(Err(error)))
    }

    /// Returns the result of a command that gives up. `failure` is the error of its last attempt.
    fn result_of_wait(
        &mut self,
        end: WaitEnd,
        failure: Option<CommandError>,
        deadline: Option<Instant>,
    ) -> io::Result<Result<CommandResults, CommandError>> {
        match end {
            WaitEnd::TimedOut => self.result_of_timeout(failure),
            WaitEnd::Stopping => {
                if deadline.is_some() {
                    return self.result_of_timeout(failure);
                }
                // A command without a timeout never times out, so its client cannot handle null.
                let error = failure.unwrap_or_else(|| RejectionReason::ShuttingDown.into());
                self.close_or_reply(error).map(Err)
            }
            WaitEnd::Released => {
                let error = failure.unwrap_or_else(|| RejectionReason::NoLeader.into());
                self.close_or_reply(error).map(Err)
            }
            WaitEnd::Unblocked => Ok(Err(UNBLOCKED)),
            WaitEnd::Revoked => self.error_of_revocation().map(Err),
        }
    }

    fn result_of_timeout(
        &mut self,
        failure: Option<CommandError>,
    ) -> io::Result<Result<CommandResults, CommandError>> {
        match failure {
            // After a failed attempt, a null reply would wrongly claim that the queue is empty.
            Some(error) => self.close_or_reply(error).map(Err),
            None => Ok(Ok(CommandResults::one(Ok(Reply::NullArray)))),
        }
    }

    fn error_of_revocation(&mut self) -> io::Result<CommandError> {
        // A node that is cut off stops trusting its tokens, although they may still be valid.
        if self.node.service.is_out_of_service() {
            return self.close_or_reply(RejectionReason::TokensUnreadable.into());
        }

        self.socket.report_drop(DropReason::TokenRevoked);
        self.is_closing = true;
        Ok(ServiceError::TokenRevoked.into())
    }

    /// Chooses between closing the connection (`Err`) and replying with `error` (`Ok`). A close is
    /// preferred, because job queue workers reconnect after a close but exit on an error. The reply
    /// is chosen if a close could make the client resend an earlier write of its pipeline.
    fn close_or_reply(&mut self, error: CommandError) -> io::Result<CommandError> {
        // Workers often block directly after a pipeline of writes. One command that arrived
        // separately, after the preceding reply, therefore counts as the end of that pipeline. In
        // that case, an error that is returned below is *withheld*: if the client then stays
        // silent, `close_with_last_reply` discards the error and closes the connection instead.
        let separate_commands_min = 1;
        self.withhold_error_after_single_commands(separate_commands_min);
        if !self.pipeline.may_have_written() {
            self.report_unavailable();
            return Err(error.into_disconnect());
        }

        self.pipeline.has_new_writes |= error.is_outcome_unknown();
        Ok(error)
    }

    /// Makes one attempt. The command counts toward the rate limit only once, the first time that
    /// an attempt passes admission control.
    async fn attempt(
        &mut self,
        caller: &Arc<Caller>,
        call: &mut CommandCall,
        commands_to_admit: &mut usize,
    ) -> Result<CommandResults, CommandError> {
        let demand = ResourceDemand::Entries { bytes: 0 };
        let (session, _) = self.node.service.enter_run(caller, *commands_to_admit, demand)?;
        *commands_to_admit = 0;

        if call.spec.keys == KeyPositions::Streams {
            self.resolve_last_ids(&session, caller, call).await?;
        }

        let operations = Operations::one(call.clone());
        let mut executor = Executor::new(self.node, &session, caller, Arc::clone(&self.client));
        executor.schedule(operations);

        // An attempt can wait for an election, during which the client may leave. The attempt is
        // then withdrawn rather than dropped, so that a write that has been submitted can finish.
        let withdrawn = executor.withdrawn.insert(CancellationToken::new()).clone();
        let watch_client = async {
            sleep(DISCONNECT_CHECK_INTERVAL).await;
            self.socket.disconnected(&self.node.shares.waiting_commands).await;
            withdrawn.cancel();
            pending().await
        };
        // The executor's check for a disconnect always says no, because `watch_client` handles
        // that.
        let results = tokio::select! {
            biased;
            results = executor.next(&|| false) => results.unwrap_or_default(),
            never = watch_client => never,
        };

        match results.results.first() {
            Some(Err(error)) => Err(error.clone()),
            _ => Ok(results),
        }
    }

    /// Replaces each `$` of an `XREAD` with its stream's last ID, which must not move while the
    /// client waits.
    async fn resolve_last_ids(
        &self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        call: &mut CommandCall,
    ) -> Result<(), CommandError> {
        let in_group = false;
        let names = StreamRead::parse(&call.arguments, in_group)?.names.to_vec();
        // The arguments end with one ID for each stream.
        let first_id = call.arguments.len() - names.len();
        let mut unresolved = Vec::new();
        for (name, id) in names.iter().zip(call.arguments.iter_mut().skip(first_id)) {
            if **id == *b"$" {
                unresolved.push((self.client.database.key(name)?, id));
            }
        }
        if unresolved.is_empty() {
            return Ok(());
        }

        let keys = unresolved.iter().map(|(key, _)| (key.clone(), ReadRequirement::Value));
        let key_capacity = 0;
        let mut view = session.view(caller, key_capacity);
        let may_split = false;
        session.load_view(&mut view, keys.collect(), Consistency::Linearizable, may_split).await?;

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

    /// Waits until the next attempt is due. Fails if the client disconnects, so that no element is
    /// taken for it.
    async fn wait_for_change<'a>(
        &mut self,
        caller: &Caller,
        queued: &QueuedClient<'a>,
        found_nothing: bool,
        deadline: Option<Instant>,
    ) -> io::Result<NextStep<'a>> {
        let timeout = async {
            match deadline {
                Some(deadline) => sleep_until(deadline).await,
                None => pending().await,
            }
        };
        let change = async {
            let turn = if found_nothing {
                queued.woken().await
            } else {
                sleep(BLOCKED_RETRY_INTERVAL).await;
                None
            };
            NextStep::TryAgain(turn, queued.permit_attempt().await)
        };

        // These two futures register no waker, because the code that changes their state wakes the
        // connection's task directly.
        let released = poll_fn(|_| {
            if self.node.outage.releases(&self.client) {
                Poll::Ready(WaitEnd::Released)
            } else if self.node.is_stopping.load(Ordering::Relaxed) {
                Poll::Ready(WaitEnd::Stopping)
            } else {
                Poll::Pending
            }
        });
        let unblocked = poll_fn(|_| match self.client.activity.unblocked() {
            Some(Interruption::UnblockWithTimeout) => Poll::Ready(WaitEnd::TimedOut),
            Some(_) => Poll::Ready(WaitEnd::Unblocked),
            None => Poll::Pending,
        });

        let revocation = caller.revocation();
        let next = tokio::select! {
            biased;
            error = self.socket.disconnected(&self.node.shares.waiting_commands) => return Err(error),
            () = revocation.cancelled() => NextStep::End(WaitEnd::Revoked),
            end = released => NextStep::End(end),
            end = unblocked => NextStep::End(end),
            () = timeout => NextStep::End(WaitEnd::TimedOut),
            next = change => next,
        };

        if self.socket.stream.is_closed_by_peer() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(next)
    }
}

/// Adds a client to the queues of the keys that its command waits for.
fn join_wait_queues<'a>(
    node: &'a RespNode,
    call: &CommandCall,
    database: DatabaseNumber,
    kind: CollectionKind,
    key_count: usize,
) -> QueuedClient<'a> {
    // `BLMOVE` and `BRPOPLPUSH` wait only for their source key.
    let awaited = if call.spec.keys == KeyPositions::FirstTwo { 1 } else { key_count };
    let keys = call.keys(database).take(awaited).map(|(key, _)| key);
    node.waiters.join(keys, kind, consumer_group(call))
}

/// Returns the consumer group that an `XREADGROUP` names.
fn consumer_group(call: &CommandCall) -> Option<Bytes> {
    if call.spec.keys != KeyPositions::GroupStreams {
        return None;
    }

    let in_group = true;
    let (group, _consumer) = StreamRead::parse(&call.arguments, in_group).ok()?.group?;
    Some(group.clone())
}

/// Returns whether an attempt has found nothing.
fn is_empty(results: &CommandResults) -> bool {
    matches!(*results.results, [Ok(Reply::Null | Reply::NullArray)])
}
