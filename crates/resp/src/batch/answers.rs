//! Adds the results of an HTTP request's commands to its response. The request's mode determines
//! what a failed command does:
//!
//! - `Single`: The error of the only command fails the request.
//! - `Pipeline`: The error becomes the command's reply, and the later commands still run.
//! - `Transaction`: If a command is invalid or the transaction as a whole fails, the request fails.
//!   An error inside the reply of `EXEC` is that command's reply.

use kvstore_service::RedisBatchMode;

use super::BatchExecution;
use crate::{
    connection::request::RespRequest,
    error::CommandError,
    handler::command::{CommandResult, CommandSpec},
    protocol::reply::Reply,
};

impl BatchExecution<'_> {
    /// Replies to the commands of one operation, which is a single command or a whole transaction.
    pub(super) fn answer_operation(&mut self, result: CommandResult) -> Result<(), CommandError> {
        match result {
            Ok(Reply::Array(replies)) if self.mode == RedisBatchMode::Transaction => {
                replies.into_iter().try_for_each(|reply| self.answer(Ok(reply)))
            }
            result => self.answer(result),
        }
    }

    /// Adds the next command's result to the response, or returns an error that fails the request.
    pub(super) fn answer(&mut self, result: CommandResult) -> Result<(), CommandError> {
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
            error = with_unknown_outcome(
                "the command may have been applied, but its reply was dropped",
                error,
            );
        }
        if self.mode == RedisBatchMode::Single {
            return Err(error);
        }
        self.replies.push_short_error(&error.into_text());
        Ok(())
    }
}

/// Wraps an error whose own code would claim that nothing was applied.
fn with_unknown_outcome(effect: &str, cause: CommandError) -> CommandError {
    format!("UNKNOWN {effect}: {}", cause.into_text()).into()
}
