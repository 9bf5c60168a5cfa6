//! The deadline of a command. A command stops at a fixed time, or earlier if its client
//! disconnects.

use std::{cell::Cell, time::Instant};

use kvstore_structures::TransactionView;
use tokio_util::sync::CancellationToken;

use crate::{
    error::{CommandError, TIMED_OUT},
    limits::INLINE_CHECKS_SKIPPED,
};

pub(crate) struct Deadline {
    pub(crate) at: Instant,
    abandoned: Option<CancellationToken>,
    checks_to_skip: Cell<u8>,
}

impl Deadline {
    pub(crate) const fn at(at: Instant) -> Self {
        Self { at, abandoned: None, checks_to_skip: Cell::new(0) }
    }

    /// Makes the deadline also pass as soon as `abandoned` is canceled.
    pub(crate) fn or_when(self, abandoned: Option<&CancellationToken>) -> Self {
        Self { abandoned: abandoned.cloned(), ..self }
    }

    /// Adapts the deadline to the thread on which the view is used. An async worker gets only small
    /// values, so the first checks there skip the clock, and a short command never reads it.
    pub(crate) fn on(self, view: &TransactionView) -> Self {
        self.checks_to_skip.set(if view.is_on_thread() { 0 } else { INLINE_CHECKS_SKIPPED });
        self
    }

    pub(crate) fn check(&self) -> Result<(), CommandError> {
        if let Some(remaining) = self.checks_to_skip.get().checked_sub(1) {
            self.checks_to_skip.set(remaining);
            return Ok(());
        }

        let is_abandoned = self.abandoned.as_ref().is_some_and(CancellationToken::is_cancelled);
        if Instant::now() < self.at && !is_abandoned { Ok(()) } else { Err(TIMED_OUT) }
    }
}
