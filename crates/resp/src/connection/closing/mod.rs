//! Closes a connection between commands if its node is shutting down or cannot serve, so that the
//! client reconnects, possibly to another node. This is called *releasing* the connection.
//! `last_reply.rs` closes a busy connection together with a reply instead.
//!
//! Libraries resend a pipeline that loses its connection. A pipeline that may have written
//! therefore gets its replies first, for up to `RELEASE_TIMEOUT`. A stopping node still runs the
//! rest of that pipeline, and a node that cannot serve rejects the rest.

pub(crate) mod pipeline_tracker;

use std::{
    io,
    sync::atomic::Ordering,
    task::{Context, Poll},
    time::Instant,
};

use kvstore_net::{ConnectionCloser, DropReason};

use crate::{connection::state::RespConnection, limits::RELEASE_TIMEOUT};

impl RespConnection<'_> {
    /// Returns whether the connection must close before it runs further commands. The first call
    /// that finds the node draining or unable to serve starts the `RELEASE_TIMEOUT`.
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

        // The code that fills the outbox wakes the connection's task directly.
        if self.client.activity.outbox.has_messages() {
            let _ = self.socket.poll_receive(cx);
            return Poll::Ready(Ok(()));
        }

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
}
