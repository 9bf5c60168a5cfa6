//! Selects the next *run* of a pipeline, which is a group of commands that are executed together.
//! Authorizes the run, passes admission control, and hands the run to `dispatch.rs`.
//!
//! If a run is rejected, only its first command gets the error, and the next run starts with the
//! second command.

use std::{io, sync::Arc};

use kvstore_service::{Caller, RejectionReason};

use crate::{
    connection::{
        blocking::BlockingCall, request::RespRequest, runs::CommandRun, state::RespConnection,
    },
    error::CommandError,
    handler::properties::{CommandFlag, ConnectionAction},
};

/// Lets a run have any number of commands that count toward the rate limit.
const NO_RATE_LIMIT: usize = usize::MAX;

enum RunOutcome {
    Executed,
    Rejected(CommandError),
}

impl RespConnection<'_> {
    /// Executes or rejects the run that starts with `first`, and returns it.
    pub(super) async fn execute_run(
        &mut self,
        first: &RespRequest<'_>,
        requests: &[RespRequest<'_>],
    ) -> io::Result<CommandRun> {
        let only_first = std::slice::from_ref(first);
        // A node that cannot serve fails commands at once, instead of letting each wait for the
        // cluster. Each command then forms its own run.
        let is_node_rejecting = self.rejects_commands();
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

            let error = self.reject(first, error);
            Box::pin(self.send_result(first, Err(error))).await?;
            return Ok(first_alone);
        }
    }

    /// Executes or rejects a run. If the rate limit admits only its first commands, this shortens it.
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
        // `metered` is the number of the run's commands that count toward the rate limit.
        let (session, admitted) = match node.service.enter_run(&caller, run.metered, run.demand()) {
            Ok(admission) => admission,
            Err(error) => return Ok(RunOutcome::Rejected(error.into())),
        };
        // The rate limit may have admitted only the first commands.
        if admitted < run.metered {
            *run = self.next_run(requests, admitted);
        }

        let requests = requests.get(..run.len).unwrap_or(only_first);
        self.dispatch(&session, &caller, run, requests).await?;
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

    /// Returns the request as a blocking call. A command in a `MULTI` block never blocks.
    #[inline]
    pub(super) fn blocking_call(&self, request: &RespRequest<'_>) -> Option<BlockingCall> {
        if self.queue.is_some() { None } else { BlockingCall::parse(request) }
    }
}
