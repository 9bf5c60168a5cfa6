//! Closes a connection whose remaining input is unusable, and reports the reason.

use std::{io, sync::atomic::Ordering};

use kvstore_net::DropReason;

use crate::{
    connection::state::RespConnection, error::CommandError, node::metrics::INPUT_LIMIT_DISCONNECTS,
    protocol::parse::ProtocolError,
};

impl RespConnection<'_> {
    pub(super) async fn close_after_protocol_error(
        &mut self,
        error: ProtocolError,
    ) -> io::Result<()> {
        self.report_protocol_error(&error);
        if self.is_closing {
            return Ok(());
        }

        match error {
            ProtocolError::Malformed(text)
            | ProtocolError::TooManyArguments(text)
            | ProtocolError::TooLarge(text) => self.close_with_error(text.into()).await,
            ProtocolError::Http => {
                self.is_closing = true;
                Ok(())
            }
        }
    }

    /// Sends the reply for an error that makes the remaining input unusable, discards that input
    /// and marks the connection for closing.
    pub(super) async fn close_with_error(&mut self, error: CommandError) -> io::Result<()> {
        self.is_closing = true;
        self.socket.input.clear();
        self.wait_for_barriers().await?;
        self.socket.send(error.into_reply(), self.client.version).await
    }

    fn report_protocol_error(&self, error: &ProtocolError) {
        self.socket.report_drop(DropReason::ProtocolError);
        if matches!(error, ProtocolError::TooLarge(_)) {
            INPUT_LIMIT_DISCONNECTS.fetch_add(1, Ordering::Relaxed);
        }

        // A client that has not authenticated has lower limits, which no setting raises.
        if !self.socket.is_authenticated() {
            return;
        }
        match error {
            ProtocolError::TooLarge(text) => {
                kvstore_service::log_setting_once("--max-body-bytes", text)
            }
            ProtocolError::TooManyArguments(text) => {
                kvstore_service::log_limit_once("arguments", text)
            }
            ProtocolError::Malformed(_) | ProtocolError::Http => {}
        }
    }
}
