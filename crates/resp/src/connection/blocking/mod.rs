//! Blocking commands, which repeat an ordinary attempt until it finds something. Between attempts,
//! a connection holds no session, lock or thread. A timeout never cancels an attempt that has
//! started, so it cannot lose an element.
//!
//! An `io::Error` closes the connection, whereas an error inside `CommandResults` becomes the
//! reply.

mod call;

use std::{
    future::{pending, poll_fn},
    io,
    pin::pin,
    sync::{Arc, atomic::Ordering},
    task::Poll,
};

use kvstore_net::DropReason;
use kvstore_service::{Caller, RejectionReason, ResourceDemand, ServiceError};
use tokio::{
    sync::SemaphorePermit,
    time::{Instant, sleep, sleep_until},
};

pub(super) use self::call::BlockingCall;
use super::{
    client::ConnectedClient, closing::Closing, socket::RespSocket, subscriber::Subscriber,
    tracking::send_invalidations_while_blocked,
};
use crate::{
    error::CommandError,
    execution::{
        RunContext,
        disconnect::IGNORE_DISCONNECT,
        executor::Executor,
        operation::{CommandResults, Operations},
    },
    handler::command::CommandResult,
    limits::{BLOCKED_RETRY_INTERVAL, DISCONNECT_CHECK_INTERVAL},
    node::{
        client::ClientSettings,
        client_activity::Interruption,
        memory_shares::waiting_commands_full,
        state::RespNode,
        wait_queues::{QueuedClient, WakeTurn},
    },
    protocol::reply::Reply,
};

const UNBLOCKED: CommandError = CommandError::text("UNBLOCKED client unblocked via CLIENT UNBLOCK");

/// The parts of its connection that a blocking command borrows while it runs.
pub(super) struct BlockedConnection<'a, 'n> {
    pub(super) node: &'n Arc<RespNode>,
    pub(super) caller: &'a Arc<Caller>,
    pub(super) socket: &'a mut RespSocket,
    pub(super) client: &'a mut ConnectedClient<'n>,
    pub(super) subscriber: &'a Subscriber,
    pub(super) closing: &'a mut Closing,
}

enum AfterAttempt {
    /// The command ends with this result.
    Finished(CommandResults),
    KeepWaiting(WaitCause),
}

/// Why an attempt has not ended its command.
enum WaitCause {
    FoundNothing,
    /// The attempt failed with an error that a later attempt may not get.
    Failed(CommandError),
}

enum AfterWait<'a> {
    TryAgain(AttemptTicket<'a>),
    End(WaitEnd),
}

/// What a client holds while it repeats an attempt. The first attempt needs neither part.
#[derive(Default)]
struct AttemptTicket<'a> {
    /// The next woken client cannot start until this is dropped, which keeps the clients in order.
    turn: Option<WakeTurn>,
    /// Limits the number of concurrent attempts.
    permit: Option<SemaphorePermit<'a>>,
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

impl BlockedConnection<'_, '_> {
    /// Runs a blocking command, and returns its result with the reservation of its memory.
    pub(super) async fn run(mut self, blocking: BlockingCall) -> io::Result<CommandResults> {
        // Send the earlier replies before joining the wait queues. Otherwise a client that does not
        // read its replies could stall at the front of a queue and delay the clients behind it.
        self.socket.flush().await?;

        let writes = blocking.call.spec.writes();
        let has_memory = self.socket.charge_input_to(&self.node.shares.waiting_commands);
        let results = if has_memory {
            self.repeat_attempts(blocking).await?
        } else {
            CommandResults::one(Err(waiting_commands_full()))
        };
        // The connection no longer waits, so its input counts toward the ordinary budget again.
        self.socket.charge_input_to(self.node.service.budget());

        let has_found_something =
            matches!(results.results.last(), Some(Ok(reply)) if !is_null(reply));
        self.closing.pipeline().record_command(writes && has_found_something);
        Ok(results)
    }

    /// Returns the command's result once an attempt finds something or the wait ends.
    async fn repeat_attempts(&mut self, mut blocking: BlockingCall) -> io::Result<CommandResults> {
        let node = self.node;
        let Some(_reservation) = node.shares.waiting_commands.reserve(blocking.queue_bytes())
        else {
            return Ok(CommandResults::one(Err(waiting_commands_full())));
        };

        let mut queued = blocking.join_wait_queues(node, self.client.database);
        let deadline = blocking.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let mut was_admitted = false;
        let mut ticket = AttemptTicket::default();
        // A cluster node that is cut off is not told about new elements, so the client makes one
        // more attempt before it reports a timeout.
        let mut needs_last_attempt = node.service.is_replicated();

        let result = loop {
            queued.begin_attempt();
            let attempt = Box::pin(self.attempt(&mut blocking, &mut was_admitted));
            // The next woken client waits until `turn` is dropped, and `permit` limits the number
            // of concurrent attempts. `join!` first polls the attempt, which queues it for the
            // key's lock, and only then drops the turn, so the next client cannot overtake it.
            let AttemptTicket { turn, permit } = ticket;
            let (attempt, ()) = tokio::join!(biased; attempt, async { drop(turn) });
            drop(permit);

            let cause = match self.outcome_of(attempt)? {
                AfterAttempt::Finished(results) => break results,
                AfterAttempt::KeepWaiting(cause) => cause,
            };
            let found_nothing = matches!(cause, WaitCause::FoundNothing);
            self.client.activity.set_blocked(true);
            queued.block(&node.service, found_nothing);

            ticket = match self.wait_for_change(&queued, &cause, deadline).await? {
                AfterWait::TryAgain(ticket) => ticket,
                AfterWait::End(WaitEnd::TimedOut) if found_nothing && needs_last_attempt => {
                    needs_last_attempt = false;
                    AttemptTicket { turn: None, permit: queued.permit_attempt().await }
                }
                AfterWait::End(end) => {
                    break CommandResults::one(self.give_up(end, cause, deadline)?);
                }
            };
        };

        drop(queued);
        self.client.activity.set_blocked(false);
        Ok(result)
    }

    /// Runs the command like an ordinary one. The rate limit counts only the first attempt that
    /// passes admission control.
    async fn attempt(
        &mut self,
        blocking: &mut BlockingCall,
        was_admitted: &mut bool,
    ) -> Result<CommandResults, CommandError> {
        let caller = self.caller;
        let metered_commands = if *was_admitted { 0 } else { 1 };
        let demand = ResourceDemand::Entries { bytes: 0 };
        let (session, _) = self.node.service.enter_run(caller, metered_commands, demand)?;
        *was_admitted = true;

        blocking.resolve_last_ids(&session, caller, self.client.database).await?;

        let context = RunContext { node: self.node, session: &session, caller };
        let mut executor = Executor::new(context, self.client.shared_settings());
        executor.schedule(Operations::one(blocking.call.clone()));

        // An attempt can wait for an election, during which the client may leave. The attempt is
        // then withdrawn rather than dropped, so that a write that has been submitted can finish.
        // `watch_client` detects the disconnect, so the executor itself is told to ignore it.
        let withdrawn = executor.allow_withdrawal();
        let watch_client = async {
            sleep(DISCONNECT_CHECK_INTERVAL).await;
            self.socket.disconnected(&self.node.shares.waiting_commands).await;
            withdrawn.cancel();
            pending().await
        };
        let results = tokio::select! {
            biased;
            results = executor.next(IGNORE_DISCONNECT) => results.unwrap_or_default(),
            never = watch_client => never,
        };

        match results.results.first() {
            Some(Err(error)) => Err(error.clone()),
            _ => Ok(results),
        }
    }

    /// Decides whether an attempt ends the command. Fails if the connection must be closed.
    fn outcome_of(
        &mut self,
        attempt: Result<CommandResults, CommandError>,
    ) -> io::Result<AfterAttempt> {
        let error = match attempt {
            Ok(results) if is_empty(&results) => {
                return Ok(AfterAttempt::KeepWaiting(WaitCause::FoundNothing));
            }
            Ok(results) => return Ok(AfterAttempt::Finished(results)),
            Err(error) => error,
        };

        // Keep waiting after a retryable error, because the workers of several job queue libraries
        // exit when they receive one.
        if error.is_retryable() {
            return Ok(AfterAttempt::KeepWaiting(WaitCause::Failed(error)));
        }

        let error = if error.is_outcome_unknown() { self.close_or_reply(error)? } else { error };
        Ok(AfterAttempt::Finished(CommandResults::one(Err(error))))
    }

    /// Waits until the next attempt is due. Fails if the client disconnects, so that no element is
    /// taken for it.
    async fn wait_for_change<'q>(
        &mut self,
        queued: &QueuedClient<'q>,
        cause: &WaitCause,
        deadline: Option<Instant>,
    ) -> io::Result<AfterWait<'q>> {
        let timeout = async {
            match deadline {
                Some(deadline) => sleep_until(deadline).await,
                None => pending().await,
            }
        };
        let change = async {
            let turn = match cause {
                WaitCause::FoundNothing => queued.woken().await,
                WaitCause::Failed(_) => {
                    sleep(BLOCKED_RETRY_INTERVAL).await;
                    None
                }
            };
            AfterWait::TryAgain(AttemptTicket { turn, permit: queued.permit_attempt().await })
        };
        let mut timeout = pin!(timeout);
        let mut change = pin!(change);

        let revocation = self.caller.revocation();
        let next = loop {
            // These two futures register no waker, because the code that changes their state wakes
            // the connection's task directly.
            let interrupted = poll_fn(|_| poll_interruption(self.node, self.client));
            let invalidated = poll_fn(|_| {
                if self.client.activity.outbox.has_messages() {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                }
            });

            let budget = &self.node.shares.waiting_commands;
            tokio::select! {
                biased;
                error = self.socket.disconnected(budget) => return Err(error),
                () = revocation.cancelled() => break AfterWait::End(WaitEnd::Revoked),
                end = interrupted => break AfterWait::End(end),
                () = &mut timeout => break AfterWait::End(WaitEnd::TimedOut),
                next = &mut change => break next,
                () = invalidated => {
                    let sending = send_invalidations_while_blocked(self.client, self.subscriber, self.socket);
                    Box::pin(sending).await?;
                }
            }
        };

        if self.socket.is_closed_by_peer() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(next)
    }

    /// Chooses how a command ends that has found nothing: with a null reply, an error or a close.
    fn give_up(
        &mut self,
        end: WaitEnd,
        cause: WaitCause,
        deadline: Option<Instant>,
    ) -> io::Result<CommandResult> {
        let error = match (end, cause) {
            (WaitEnd::Unblocked, _) => return Ok(Err(UNBLOCKED)),
            (WaitEnd::Revoked, _) => return self.error_of_revocation().map(Err),
            // After a failed attempt, a null reply would wrongly claim that the queue is empty.
            (_, WaitCause::Failed(error)) => error,
            (WaitEnd::TimedOut, _) => return Ok(Ok(Reply::NullArray)),
            (WaitEnd::Stopping, _) if deadline.is_some() => return Ok(Ok(Reply::NullArray)),
            // A command without a timeout never times out, so its client cannot handle null.
            (WaitEnd::Stopping, _) => RejectionReason::ShuttingDown.into(),
            (WaitEnd::Released, _) => RejectionReason::NoLeader.into(),
        };
        self.close_or_reply(error).map(Err)
    }

    fn error_of_revocation(&mut self) -> io::Result<CommandError> {
        // A node that is cut off stops trusting its tokens, although they may still be valid.
        if self.node.service.is_out_of_service() {
            return self.close_or_reply(RejectionReason::TokensUnreadable.into());
        }

        self.socket.report_drop(DropReason::TokenRevoked);
        self.closing.decide();
        Ok(ServiceError::TokenRevoked.into())
    }

    fn close_or_reply(&mut self, error: CommandError) -> io::Result<CommandError> {
        self.closing.close_or_reply(self.node, self.socket, error)
    }
}

fn poll_interruption(node: &RespNode, client: &ClientSettings) -> Poll<WaitEnd> {
    if node.outage.releases(client) {
        return Poll::Ready(WaitEnd::Released);
    }
    if node.is_stopping.load(Ordering::Relaxed) {
        return Poll::Ready(WaitEnd::Stopping);
    }

    match client.activity.unblocked() {
        Some(Interruption::UnblockWithTimeout) => Poll::Ready(WaitEnd::TimedOut),
        Some(_) => Poll::Ready(WaitEnd::Unblocked),
        None => Poll::Pending,
    }
}

/// Returns whether an attempt has found nothing.
fn is_empty(results: &CommandResults) -> bool {
    matches!(&*results.results, [Ok(reply)] if is_null(reply))
}

const fn is_null(reply: &Reply) -> bool {
    matches!(reply, Reply::Null | Reply::NullArray)
}
