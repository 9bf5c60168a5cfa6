//! Closes a busy connection when its node is stopping or cannot serve.
//!
//! A close at an arbitrary time can cross a command on its way, and the workers of some job queue
//! libraries exit on the resulting error. The connection is therefore closed together with a reply.
//!
//! Those workers also exit on an error reply, but reconnect after a close. A close therefore
//! replaces the error if the client will not resend any writes. If that is only probable, the error
//! is *withheld*: it is discarded if the client stays silent, and sent if more commands arrive.

use std::{future::poll_fn, sync::atomic::Ordering};

use kvstore_types::Consistency;

use crate::{
    connection::state::{Release, RespConnection},
    error::CommandError,
    limits::PIPELINE_PAUSE,
};

impl RespConnection<'_> {
    /// Returns whether the connection is closed instead of getting `error` from a node that cannot
    /// serve. Workers exit on such an error, but reconnect after a close. Even if it returns
    /// `false`, this may mark the error to be withheld.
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
        if !self.stays_silent().await {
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

    async fn stays_silent(&mut self) -> bool {
        if !self.socket.input.is_empty() {
            return false;
        }

        let more_input = poll_fn(|cx| self.socket.poll_receive(cx));
        tokio::time::timeout(PIPELINE_PAUSE, more_input).await.is_err()
    }
}
