//! Decides which commands of an HTTP request may run. A command must be valid, pass the rate limit,
//! and work without a connection.

use std::collections::BTreeMap;

use kvstore_service::{RedisBatchMode, RejectionReason, ResourceDemand};

use super::BatchExecution;
use crate::{
    connection::request::RespRequest,
    error::CommandError,
    handler::{
        call::CommandCall,
        properties::{CommandFlag, CommandKind, ConnectionAction},
    },
};

impl BatchExecution<'_> {
    /// Returns the call of each command, or the error that the command gets instead. `errors` has
    /// the messages for the commands that could not be parsed, by their index.
    pub(super) fn admit_and_check(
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
}
