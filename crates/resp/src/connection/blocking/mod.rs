//! Blocking commands, which repeat an ordinary attempt until it finds something. Between attempts,
//! a connection holds no session, lock or thread. A timeout never cancels an attempt that has
//! started, so it cannot lose an element.
//!
//! An `io::Error` closes the connection, whereas an error inside `CommandResults` becomes the
//! reply.

mod attempt;
mod call;
mod give_up;
mod wait;

use std::{io, sync::Arc};

use kvstore_service::Caller;
use tokio::time::Instant;

use self::{
    attempt::RepeatedCall,
    wait::{AttemptTicket, NextStep, WaitCause, WaitEnd},
};
use crate::{
    connection::{request::RespRequest, state::RespConnection},
    error::CommandError,
    execution::operation::CommandResults,
    node::memory_shares::waiting_commands_full,
    protocol::reply::Reply,
};

pub(crate) use self::call::BlockingCall;

enum AttemptOutcome {
    /// The command ends with this result.
    Finished(CommandResults),
    KeepWaiting(WaitCause),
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
        let CommandResults { mut results, meter: _meter } = if has_memory {
            self.repeat_attempts(caller, blocking).await?
        } else {
            CommandResults::one(Err(waiting_commands_full()))
        };
        // The connection no longer waits, so its input counts toward the ordinary budget again.
        self.socket.charge_input_to(self.node.service.budget());

        let result = results.pop().unwrap_or(Ok(Reply::NullArray));
        let has_found_something = result.as_ref().is_ok_and(|reply| !is_null(reply));
        self.pipeline.has_new_writes |= writes && has_found_something;
        self.send_result(request, result).await
    }

    /// Returns the command's result once an attempt finds something or the wait ends.
    async fn repeat_attempts(
        &mut self,
        caller: &Arc<Caller>,
        blocking: BlockingCall,
    ) -> io::Result<CommandResults> {
        let node = self.node;
        let Some(_reservation) = node.shares.waiting_commands.reserve(blocking.queue_bytes())
        else {
            return Ok(CommandResults::one(Err(waiting_commands_full())));
        };

        let mut queued = blocking.join_wait_queues(node, self.client.database);
        let deadline = blocking.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let mut call = RepeatedCall { call: blocking.call, was_admitted: false };
        let mut ticket = AttemptTicket::default();
        // A cluster node that is cut off is not told about new elements, so the client makes one
        // more attempt before it reports a timeout.
        let mut needs_last_attempt = node.service.is_replicated();

        let result = loop {
            queued.begin_attempt();
            let attempt = Box::pin(self.attempt(caller, &mut call));
            // The next woken client waits until `turn` is dropped, and `permit` limits the number
            // of concurrent attempts. `join!` first polls the attempt, which queues it for the
            // key's lock, and only then drops the turn, so the next client cannot overtake it.
            let AttemptTicket { turn, permit } = ticket;
            let (attempt, ()) = tokio::join!(biased; attempt, async { drop(turn) });
            drop(permit);

            let cause = match self.outcome_of(attempt)? {
                AttemptOutcome::Finished(results) => break results,
                AttemptOutcome::KeepWaiting(cause) => cause,
            };
            let found_nothing = matches!(cause, WaitCause::FoundNothing);
            self.client.activity.set_blocked(true);
            queued.block(&node.service, found_nothing);

            ticket = match self.wait_for_change(caller, &queued, &cause, deadline).await? {
                NextStep::TryAgain(ticket) => ticket,
                NextStep::End(WaitEnd::TimedOut) if found_nothing && needs_last_attempt => {
                    needs_last_attempt = false;
                    AttemptTicket { turn: None, permit: queued.permit_attempt().await }
                }
                NextStep::End(end) => {
                    break CommandResults::one(self.give_up(end, cause, deadline)?);
                }
            };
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
            Ok(results) if is_empty(&results) => {
                return Ok(AttemptOutcome::KeepWaiting(WaitCause::FoundNothing));
            }
            Ok(results) => return Ok(AttemptOutcome::Finished(results)),
            Err(error) => error,
        };

        // Keep waiting after a retryable error, because the workers of several job queue libraries
        // exit when they receive one.
        if error.is_retryable() {
            return Ok(AttemptOutcome::KeepWaiting(WaitCause::Failed(error)));
        }

        let error = if error.is_outcome_unknown() { self.close_or_reply(error)? } else { error };
        Ok(AttemptOutcome::Finished(CommandResults::one(Err(error))))
    }
}

/// Returns whether an attempt has found nothing.
fn is_empty(results: &CommandResults) -> bool {
    matches!(&*results.results, [Ok(reply)] if is_null(reply))
}

const fn is_null(reply: &Reply) -> bool {
    matches!(reply, Reply::Null | Reply::NullArray)
}
