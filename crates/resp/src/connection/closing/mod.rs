//! Decides when a connection closes, especially if its node is stopping or cannot serve.
//!
//! The client should then reconnect, possibly to another node. A close is better than an error
//! reply, because the workers of some job queue libraries exit on an error but reconnect after a
//! close. Three rules choose the moment:
//!
//! - Libraries resend a pipeline that loses its connection. A pipeline that may have written
//!   therefore gets its replies first, for up to `RELEASE_TIMEOUT`. A stopping node still runs the
//!   rest of that pipeline, and a node that cannot serve rejects the rest.
//! - A close at an arbitrary time can cross a command on its way, which the client sees as an
//!   error. A busy connection is therefore closed together with a reply.
//! - A close replaces an error if the client will not resend any writes. If that is only probable,
//!   the error is *withheld*: it is discarded if the client stays silent, and sent if more commands
//!   arrive.

mod pipeline_tracker;

use std::{future::poll_fn, io, sync::atomic::Ordering, time::Instant};

use kvstore_net::{ConnectionCloser, DropReason};
use kvstore_types::Consistency;

use self::pipeline_tracker::PipelineTracker;
use super::socket::RespSocket;
use crate::{
    error::CommandError,
    limits::{PIPELINE_PAUSE, RELEASE_TIMEOUT},
    node::{client::ClientSettings, state::RespNode},
};

#[derive(Default)]
pub(super) struct Closing {
    /// Whether the connection closes once its replies are sent.
    is_decided: bool,
    /// When the connection learned that it must close because of its node.
    due_since: Option<Instant>,
    /// Whether all further uses of the store are rejected. This stays set after the outage, so that
    /// the later commands of a pipeline do not succeed after earlier ones were rejected.
    is_rejecting: bool,
    /// Whether the error reply in the output buffer is withheld.
    withholds_error: bool,
    pipeline: PipelineTracker,
}

impl Closing {
    /// Makes the connection close once its replies are sent.
    pub(super) const fn decide(&mut self) {
        self.is_decided = true;
    }

    pub(super) const fn is_decided(&self) -> bool {
        self.is_decided
    }

    pub(super) const fn is_rejecting(&self) -> bool {
        self.is_rejecting
    }

    pub(super) const fn pipeline(&mut self) -> &mut PipelineTracker {
        &mut self.pipeline
    }

    /// Records that input has arrived. Once the connection is due to close, all further input
    /// counts as part of its last pipeline.
    #[inline]
    pub(super) fn record_input(&mut self) {
        let may_start_new_pipeline = self.due_since.is_none();
        self.pipeline.receive(may_start_new_pipeline);
    }

    /// Returns whether the connection must close before it runs further commands. The first call
    /// that finds the node draining or unable to serve starts the `RELEASE_TIMEOUT`.
    pub(super) fn must_close(
        &mut self,
        node: &RespNode,
        client: &ClientSettings,
        closer: &ConnectionCloser,
    ) -> bool {
        if !closer.is_draining() && !self.rejects_commands(node, client) {
            return false;
        }

        let since = self.due_since.get_or_insert_with(Instant::now);
        !self.pipeline.may_have_written() || since.elapsed() >= RELEASE_TIMEOUT
    }

    /// Returns whether the connection has only stayed open for a pipeline that has now ended.
    pub(super) fn has_last_pipeline_ended(&self) -> bool {
        self.due_since.is_some() && self.pipeline.has_ended()
    }

    /// Restarts the time limit of a connection whose stopping node has not caught up with its
    /// input. The client may have sent the whole pipeline long ago, so the delay is not its fault.
    /// The final phase of the shutdown (the drain) still limits such a pipeline.
    pub(super) fn extend_time_limit(&mut self) {
        if !self.is_rejecting
            && let Some(since) = &mut self.due_since
        {
            *since = Instant::now();
        }
    }

    /// Returns whether commands must fail at once, instead of each waiting for the cluster.
    pub(super) fn rejects_commands(&mut self, node: &RespNode, client: &ClientSettings) -> bool {
        self.is_rejecting |= node.outage.releases(client);
        self.is_rejecting
    }

    /// Returns whether the connection is closed instead of getting `error` from a node that cannot
    /// serve. Even if it returns `false`, this may withhold the error.
    #[cold]
    pub(super) fn replaces_error(
        &mut self,
        node: &RespNode,
        client: &ClientSettings,
        error: &CommandError,
    ) -> bool {
        let is_node_failure = error.may_succeed_elsewhere()
            && client.consistency != Consistency::Stale
            && (self.is_rejecting || node.service.is_out_of_service());
        if !is_node_failure {
            return false;
        }

        // An error is withheld only after two commands in a row have each arrived separately. The
        // last piece of a pipeline can be a single command, so one such command proves nothing.
        self.withhold_error_after_single_commands(2);
        !self.pipeline.may_have_written()
    }

    /// Chooses between closing the connection (`Err`) and replying with the `error` of a blocking
    /// command (`Ok`). It replies if a close could make the client resend an earlier write.
    pub(super) fn close_or_reply(
        &mut self,
        node: &RespNode,
        socket: &RespSocket,
        error: CommandError,
    ) -> io::Result<CommandError> {
        // Workers often block directly after a pipeline of writes. One command that arrived
        // separately, after the preceding reply, therefore counts as the end of that pipeline.
        let separate_commands_min = 1;
        self.withhold_error_after_single_commands(separate_commands_min);
        if !self.pipeline.may_have_written() {
            report_unavailable(node, socket);
            return Err(error.into_disconnect());
        }

        self.pipeline.record_command(error.is_outcome_unknown());
        Ok(error)
    }

    /// Returns whether [`Self::close_with_last_reply`] must run before the replies are sent.
    pub(super) fn may_be_last_reply(&self, node: &RespNode, socket: &RespSocket) -> bool {
        let wants_to_close =
            self.is_rejecting || self.withholds_error || node.is_stopping.load(Ordering::Relaxed);
        wants_to_close && socket.has_output()
    }

    /// Makes the buffered replies the last ones, unless the client is in the middle of a pipeline.
    /// A connection that `has_state`, which a close would lose, only closes for a withheld error.
    pub(super) async fn close_with_last_reply(
        &mut self,
        node: &RespNode,
        socket: &mut RespSocket,
        has_state: bool,
    ) {
        let withholds_error = std::mem::take(&mut self.withholds_error);
        if has_state && !withholds_error {
            return;
        }

        // A client that sends more without these replies has not finished its pipeline.
        if !stays_silent(socket).await {
            return;
        }

        if withholds_error {
            socket.discard_output();
        }
        socket.cork();
        report_unavailable(node, socket);
        self.is_decided = true;
    }

    /// Withholds a failed command's error if each of the last `count` commands arrived separately,
    /// after the preceding reply. Such a client is probably not in a pipeline, so it will not
    /// resend earlier writes.
    fn withhold_error_after_single_commands(&mut self, count: u8) {
        self.withholds_error |= self.pipeline.has_taken_turns(count);
    }
}

/// Reports that a connection is closed because its node cannot serve, unless the node is stopping.
pub(super) fn report_unavailable(node: &RespNode, socket: &RespSocket) {
    if !node.is_stopping.load(Ordering::Relaxed) {
        socket.report_drop(DropReason::Unavailable);
    }
}

async fn stays_silent(socket: &mut RespSocket) -> bool {
    if socket.has_input() {
        return false;
    }

    let more_input = poll_fn(|cx| socket.poll_receive(cx));
    tokio::time::timeout(PIPELINE_PAUSE, more_input).await.is_err()
}
