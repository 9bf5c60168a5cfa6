//! Passes each reply to the metrics, the request log and the socket.

use std::io;

use super::{closing::report_unavailable, main_loop::RespConnection, request::RespRequest};
use crate::{error::display_bytes, handler::command::CommandResult, protocol::reply::Reply};

impl RespConnection<'_> {
    /// Counts, logs and sends the reply to a command.
    pub(super) async fn send_result(
        &mut self,
        request: &RespRequest<'_>,
        result: CommandResult,
    ) -> io::Result<()> {
        let Some(large) = self.buffer_result(request, result)? else { return Ok(()) };
        Box::pin(self.socket.send(large, self.client.version)).await
    }

    /// Like [`Self::send_result`], but only buffers the reply. A reply that does not fit into the
    /// output buffer is returned for the caller to send. An error means that the connection closes.
    pub(super) fn buffer_result(
        &mut self,
        request: &RespRequest<'_>,
        result: CommandResult,
    ) -> io::Result<Option<Reply>> {
        let reply = match result {
            Ok(reply) => reply,
            Err(error) if self.closing.replaces_error(self.node, &self.client, &error) => {
                let has_failed = true;
                self.node.metrics.count(request.table_index, has_failed, 1);
                report_unavailable(self.node, &self.socket);
                self.closing.decide();
                return Err(error.into_disconnect());
            }
            Err(error) => error.into_reply(),
        };
        self.record_reply(request, &reply);

        let should_send = self.client.should_send_reply();
        // As in Redis, `CLIENT REPLY` does not suppress the confirmations of subscriptions.
        if !should_send && !matches!(reply, Reply::Push(_)) {
            return Ok(None);
        }

        let Some(reply) = self.subscriber.defer(reply) else { return Ok(None) };
        Ok(self.socket.buffer(reply, self.client.version))
    }

    /// Counts and logs a series of commands with the same name whose replies are already in the
    /// socket's buffer.
    pub(super) fn record_replies(&self, requests: &[RespRequest<'_>]) {
        if let Some(first) = requests.first() {
            let has_failed = false;
            self.node.metrics.count(first.table_index, has_failed, requests.len());
        }
        if tracing::enabled!(target: "requests", tracing::Level::DEBUG) {
            for request in requests {
                self.log(request, None);
            }
        }
    }

    /// Counts and logs the reply to a command.
    #[inline]
    fn record_reply(&self, request: &RespRequest<'_>, reply: &Reply) {
        request.count_reply(self.node, reply);

        let error_code = match reply {
            Reply::Error(text) => text.split(|byte| *byte == b' ').next(),
            _ => None,
        };
        // Only a client that has authenticated, or need not, can cause this warning in the log.
        if error_code.is_some() && self.client.has_token() {
            request.log_if_unsupported(self.node);
        }
        if tracing::enabled!(target: "requests", tracing::Level::DEBUG) {
            self.log(request, error_code);
        }
    }

    /// Writes to the request log. The log includes a command's first key, but never a value or a
    /// password.
    fn log(&self, request: &RespRequest<'_>, error: Option<&[u8]>) {
        tracing::debug!(
            target: "requests",
            peer = self.client.peer.map(tracing::field::display),
            token = Some(&*self.client.user).filter(|user| !user.is_empty()),
            command = request.name(),
            key = request.logged_key().map(tracing::field::debug),
            error = error.map(|code| tracing::field::debug(display_bytes(code))),
            "answered"
        );
    }
}
