//! Chooses when a node that is stopping or cannot serve closes a connection, so that its client
//! reconnects, possibly to another node.
//!
//! Libraries resend a pipeline that loses its connection, so a pipeline that may have written gets
//! its replies first. A stopping node still runs the rest of that pipeline, and a node that cannot
//! serve rejects the rest.
//!
//! A close at an arbitrary time can also cross a command on its way, and some workers exit on the
//! resulting error. An active connection is therefore closed together with a reply.
//!
//! Here, a *worker* is a client that belongs to a job queue library. The close takes three forms:
//!
//! - `must_close` closes between commands, during the drain (the final phase of a shutdown) or an
//!   outage. It waits for a pipeline that may have written, for up to `RELEASE_TIMEOUT`.
//! - `closes_instead_of` replaces an error by a close if the pipeline has certainly not written.
//! - `close_with_last_reply` closes if the client stays silent while its replies are buffered. It
//!   sends those replies with the close, or discards them if an error is *withheld*. An error is
//!   withheld from a client that may have written earlier but seems to send one command at a time.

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

    /// Restarts the time limit of a connection whose stopping node has not caught up with its
    /// input. The client may have sent the whole pipeline long ago, so the delay is not its fault.
    /// The final phase of the shutdown (the drain) still limits such a pipeline.
    pub(crate) fn extend_release(&mut self) {
        if !self.release.is_rejecting
            && let Some(since) = &mut self.release.since
        {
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
            // A connection that only stayed open for its pipeline closes once that pipeline has
            // ended.
            let is_due_to_close =
                received.is_pending() && self.release.since.is_some() && self.pipeline.has_ended();
            if !is_due_to_close {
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
        let is_node_failure = error.may_succeed_elsewhere()
            && self.client.consistency != Consistency::Stale
            && self.cannot_serve();
        if !is_node_failure {
            return false;
        }

        // An error is withheld only after two commands in a row have each arrived separately. The
        // last piece of a pipeline can be a single command, so one such command proves nothing.
        self.withhold_error_after_single_commands(2);
        !self.pipeline.may_have_written()
    }

    fn cannot_serve(&self) -> bool {
        self.release.is_rejecting || self.node.service.is_out_of_service()
    }

    /// Lets [`Self::close_with_last_reply`] replace a failed command's error by a close, if each of
    /// the last `count` commands arrived separately, after the preceding reply. Such a client is
    /// probably not in a pipeline, so it will not resend earlier writes.
    pub(crate) fn withhold_error_after_single_commands(&mut self, count: u8) {
        self.release.withholds_error |= self.pipeline.has_taken_turns(count);
    }

    /// Returns whether [`Self::close_with_last_reply`] must run before the replies are sent.
    pub(crate) fn may_be_last_reply(&self) -> bool {
        let Release { is_rejecting, withholds_error, .. } = self.release;
        let wants_to_close =
            is_rejecting || withholds_error || self.node.is_stopping.load(Ordering::Relaxed);
        wants_to_close && !self.socket.output.is_empty()
    }

    /// Makes the buffered replies the last ones, unless the client is in the middle of a
    /// transaction or a pipeline. Subscribers stay until the drain, because Celery reacts to their
    /// loss by dropping its other connections, including a reply that carries a job.
    pub(crate) async fn close_with_last_reply(&mut self) {
        let withholds_error = std::mem::take(&mut self.release.withholds_error);
        // `queue` holds the commands of an open `MULTI`, and `watched` holds the keys of `WATCH`.
        let has_state =
            self.queue.is_some() || self.watched.is_some() || self.subscriptions.is_some();
        if has_state && !withholds_error {
            return;
        }

        // A client that sends more without these replies has not finished its pipeline.
        if !self.socket.input.is_empty() {
            return;
        }
        let more_input = poll_fn(|cx| self.socket.poll_receive(cx));
        let is_silent = tokio::time::timeout(PIPELINE_PAUSE, more_input).await.is_err();
        if !is_silent {
            return;
        }

        if withholds_error {
            self.socket.output.clear();
        }
        // Corking holds the replies back, so that they arrive together with the close.
        self.socket.stream.cork();
        self.report_unavailable();
        self.is_closing = true;
    }
}
