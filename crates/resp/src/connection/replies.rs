//! Passes each reply to the metrics, the request log and the socket.

use std::{io, sync::Arc};

use crate::{
    connection::{request::RespRequest, state::RespConnection},
    error::display_bytes,
    handler::command::CommandResult,
    node::client::ReplyMode,
    protocol::reply::Reply,
};

impl RespConnection<'_> {
    /// Counts, logs and sends the reply to a command.
    pub(crate) async fn send_result(
        &mut self,
        request: &RespRequest<'_>,
        result: CommandResult,
    ) -> io::Result<()> {
        let Some(large) = self.buffer_result(request, result)? else { return Ok(()) };
        Box::pin(self.socket.send(large, self.client.version)).await
    }

    /// Like [`Self::send_result`], but only buffers the reply. A reply that does not fit into the
    /// output buffer is returned for the caller to send. An error means that the connection closes.
    pub(crate) fn buffer_result(
        &mut self,
        request: &RespRequest<'_>,
        result: CommandResult,
    ) -> io::Result<Option<Reply>> {
        let reply = match result {
            Ok(reply) => reply,
            // If this node cannot serve, closing is better than an error reply. Job queue workers
            // exit on such an error, but reconnect after a close.
            Err(error) if self.closes_instead_of(&error) => {
                let has_failed = true;
                self.node.metrics.count(request.table_index, has_failed, 1);
                self.report_unavailable();
                self.is_closing = true;
                return Err(error.into_disconnect());
            }
            Err(error) => error.into_reply(),
        };
        self.record_reply(request, &reply);

        // `should_send_reply` updates the settings to count a skipped reply. The settings are
        // shared, so `make_mut` may copy them, which the usual mode avoids.
        let should_send = match self.client.reply_mode {
            ReplyMode::On => true,
            _ => Arc::make_mut(&mut self.client).should_send_reply(),
        };
        // As in Redis, `CLIENT REPLY` does not suppress the confirmations of subscriptions.
        if !should_send && !matches!(reply, Reply::Push(_)) {
            return Ok(None);
        }

        let Some(reply) = self.defer(reply) else { return Ok(None) };
        Ok(self.socket.buffer(reply, self.client.version))
    }

    /// Returns a reply that can be sent now, or queues it if it must wait for earlier messages.
    pub(crate) fn defer(&mut self, reply: Reply) -> Option<Reply> {
        match &mut self.subscriptions {
            Some(subscriptions) => subscriptions.barriers.defer(reply),
            None => Some(reply),
        }
    }

    /// Counts and logs a series of commands with the same name whose replies are already in the
    /// socket's buffer.
    pub(crate) fn record_replies(&self, requests: &[RespRequest<'_>]) {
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
        if error_code.is_some() && self.has_token() {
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
