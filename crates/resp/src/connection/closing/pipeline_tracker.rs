//! Estimates whether a client is inside a pipeline of which a part may have been applied. After a
//! close, libraries resend their whole pipeline, so such a connection must stay open.
//!
//! The protocol does not mark the end of a pipeline, and libraries send one in pieces. A pipeline
//! therefore counts as ended once the client has had all replies and stayed silent for
//! [`PIPELINE_PAUSE`].

use std::time::Instant;

use crate::limits::PIPELINE_PAUSE;

#[derive(Default)]
pub(crate) struct PipelineTracker {
    /// Whether a command may have been applied since all replies were last sent.
    has_new_writes: bool,
    /// Whether an earlier command of this pipeline may have been applied.
    has_earlier_writes: bool,
    /// When the last reply of a pipeline with writes was sent, unless more input has arrived.
    answered_at: Option<Instant>,
    /// Whether the unprocessed input arrived before the preceding reply was sent.
    is_overlapping: bool,
    /// How many consecutive commands arrived one at a time, each after the preceding reply.
    single_commands: u8,
}

impl PipelineTracker {
    pub(crate) const fn may_have_written(&self) -> bool {
        self.has_new_writes || self.has_earlier_writes
    }

    /// Records a command that has finished, and whether it may have been applied.
    #[inline]
    pub(crate) const fn record_command(&mut self, may_have_written: bool) {
        self.has_new_writes |= may_have_written;
    }

    /// Returns whether the client has been silent for long enough after its last reply.
    pub(crate) fn has_ended(&self) -> bool {
        self.answered_at.is_some_and(|at| at.elapsed() >= PIPELINE_PAUSE)
    }

    /// Returns whether the running command has applied nothing, and the client has waited for the
    /// preceding reply before each of its last `count` commands.
    pub(crate) const fn has_taken_turns(&self, count: u8) -> bool {
        !self.has_new_writes && self.single_commands >= count
    }

    /// Records that input has arrived. If `may_be_new` is false, it continues the pipeline even
    /// after a pause.
    pub(crate) fn receive(&mut self, may_be_new: bool) {
        if may_be_new && self.has_ended() {
            self.has_earlier_writes = false;
        }
        self.answered_at = None;
    }

    /// Records that commands start to run. `is_single` means that the input has nothing but one.
    pub(crate) const fn start(&mut self, is_single: bool) {
        self.single_commands = if is_single && !self.is_overlapping {
            self.single_commands.saturating_add(1)
        } else {
            0
        };
    }

    /// Records that their replies have been sent.
    pub(crate) fn finish(&mut self, has_more_input: bool) {
        self.is_overlapping = has_more_input;
        if !has_more_input && self.may_have_written() {
            self.has_earlier_writes = true;
            self.has_new_writes = false;
            self.answered_at = Some(Instant::now());
        }
    }
}
