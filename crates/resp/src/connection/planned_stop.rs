//! Moves the clients of a stopping node to other nodes, at moments at which they can reconnect.
//!
//! Libraries reconnect if they find a closed connection before they send a command. A command that
//! loses its connection raises an error instead, on which some workers exit. A close at an arbitrary
//! time can cross a command on its way, so the connection is closed together with a reply.

use std::future::poll_fn;

use crate::{connection::state::RespConnection, limits::LAST_REPLY_DELAY};

impl RespConnection<'_> {
    /// Makes the buffered replies the last ones, unless the client is in the middle of a
    /// transaction or a pipeline. Subscribers stay until the drain, because Celery reacts to their
    /// loss by dropping its other connections, including a reply that carries a job.
    pub(crate) async fn close_with_last_reply(&mut self) {
        let has_state =
            self.queue.is_some() || self.watched.is_some() || self.subscriptions.is_some();
        if has_state || !self.socket.input.is_empty() {
            return;
        }
        // Some clients send each command of a pipeline separately.
        let more_input = poll_fn(|cx| self.socket.poll_receive(cx));
        if tokio::time::timeout(LAST_REPLY_DELAY, more_input).await.is_err() {
            self.socket.stream.cork();
            self.is_closing = true;
        }
    }
}
