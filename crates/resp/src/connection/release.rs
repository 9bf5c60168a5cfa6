//! Chooses when a node that is stopping or cannot serve closes a connection, so that its client
//! reconnects, possibly to another node.
//!
//! Libraries resend a pipeline that loses its connection, so a pipeline that may have written gets
//! its replies first. A stopping node still runs the rest of that pipeline, and a node that cannot
//! serve rejects the rest.
//!
//! A close at an arbitrary time can also cross a command on its way, and some workers exit on the
//! resulting error. An active connection is therefore closed together with a reply.

use std::{
    future::poll_fn,
    io,
    sync::atomic::Ordering,
    task::{Context, Poll},
    time::Instant,
};

use kvstore_net::{ConnectionCloser, DropReason};
use kvstore_types::Consistency;

use crate::{
    connection::state::{Release, RespConnection},
    error::CommandError,
    limits::{PIPELINE_PAUSE, RELEASE_TIMEOUT},
};

impl RespConnection<'_> {
    /// Returns whether the connection must close before it runs further commands.
    pub(crate) fn must_close(&mut self, closer: &ConnectionCloser) -> bool {
        if !closer.is_draining() && !self.rejects_commands() {
            return false;
        }

        let since = self.release.since.get_or_insert_with(Instant::now);
        !self.pipeline.may_have_written() || since.elapsed() >= RELEASE_TIMEOUT
    }

    /// Reports that the connection is closed because the node cannot serve, unless it is stopping.
    pub(crate) fn report_unavailable(&self) {
        if !self.node.is_stopping.load(Ordering::Relaxed) {
            self.socket.report_drop(DropReason::Unavailable);
        }
    }

    /// Restarts the time limit of a stopping node that has not caught up with its input. Only the
    /// drain limits such a pipeline, because its client may have sent all of it long ago.
    pub(crate) fn extend_release(&mut self) {
        if let Release { since: Some(since), is_rejecting: false, .. } = &mut self.release {
            *since = Instant::now();
        }
    }

    /// Returns whether commands must fail at once, instead of each waiting for the cluster.
    pub(crate) fn rejects_commands(&mut self) -> bool {
        self.release.is_rejecting |= self.node.outage.releases(&self.client);
        self.release.is_rejecting
    }

    /// Receives more input, or marks the connection for closing. A node that releases its clients
    /// wakes them regularly, so this needs no timer.
    pub(crate) fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        closer: &ConnectionCloser,
    ) -> Poll<io::Result<()>> {
        self.socket.send_backlog(cx)?;

        if !self.must_close(closer) {
            let received = self.socket.poll_receive(cx);
            if received.is_ready() || self.release.since.is_none() || !self.pipeline.has_ended() {
                return received;
            }
        }

        self.is_closing = true;
        Poll::Ready(Ok(()))
    }

    /// Returns whether the connection is closed instead of getting `error` from a node that cannot
    /// serve. Workers exit on such an error, but reconnect after a close.
    #[cold]
    pub(crate) fn closes_instead_of(&mut self, error: &CommandError) -> bool {
        // The last piece of a pipeline can be a single command, so one turn proves nothing.
        error.may_succeed_elsewhere()
            && self.client.consistency != Consistency::Stale
            && (self.release.is_rejecting || self.node.service.is_out_of_service())
            && self.closes_or_withholds(2)
    }

    /// Returns whether a failed command's connection can be closed at once. Otherwise the command
    /// gets its error, which is withheld if the client has waited for its last `turns` replies.
    pub(crate) fn closes_or_withholds(&mut self, turns: u8) -> bool {
        self.release.withholds_error |= self.pipeline.has_taken_turns(turns);
        !self.pipeline.may_have_written()
    }

    /// Returns whether [`Self::close_with_last_reply`] must run before the replies are sent.
    pub(crate) fn may_be_last_reply(&self) -> bool {
        let Release { is_rejecting, withholds_error, .. } = self.release;
        (is_rejecting || withholds_error || self.node.is_stopping.load(Ordering::Relaxed))
            && !self.socket.output.is_empty()
    }

    /// Makes the buffered replies the last ones, unless the client is in the middle of a
    /// transaction or a pipeline. Subscribers stay until the drain, because Celery reacts to their
    /// loss by dropping its other connections, including a reply that carries a job.
    pub(crate) async fn close_with_last_reply(&mut self) {
        let withholds_error = std::mem::take(&mut self.release.withholds_error);
        let has_state =
            self.queue.is_some() || self.watched.is_some() || self.subscriptions.is_some();
        if has_state && !withholds_error || !self.socket.input.is_empty() {
            return;
        }

        // A client that sends more without these replies has not finished its pipeline.
        let more_input = poll_fn(|cx| self.socket.poll_receive(cx));
        if tokio::time::timeout(PIPELINE_PAUSE, more_input).await.is_err() {
            if withholds_error {
                self.socket.output.clear();
            }
            self.socket.stream.cork();
            self.report_unavailable();
            self.is_closing = true;
        }
    }
}
