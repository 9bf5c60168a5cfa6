//! Chooses how a blocking command ends if it has found nothing: with a null reply, with an error,
//! or by closing the connection. The functions here return an `io::Error` to close the connection.

use std::io;

use kvstore_net::DropReason;
use kvstore_service::{RejectionReason, ServiceError};
use tokio::time::Instant;

use super::wait::{WaitCause, WaitEnd};
use crate::{
    connection::state::RespConnection, error::CommandError, handler::command::CommandResult,
    protocol::reply::Reply,
};

const UNBLOCKED: CommandError = CommandError::text("UNBLOCKED client unblocked via CLIENT UNBLOCK");

impl RespConnection<'_> {
    pub(super) fn give_up(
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
        self.is_closing = true;
        Ok(ServiceError::TokenRevoked.into())
    }

    /// Chooses between closing the connection (`Err`) and replying with `error` (`Ok`). A close is
    /// preferred, because job queue workers reconnect after a close but exit on an error. The reply
    /// is chosen if a close could make the client resend an earlier write of its pipeline.
    pub(super) fn close_or_reply(&mut self, error: CommandError) -> io::Result<CommandError> {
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
}
