//! The deadline of a command. A command stops at a fixed time, or earlier if its client
//! disconnects.

use std::time::Instant;

use tokio_util::sync::CancellationToken;

use crate::error::{CommandError, TIMED_OUT};

#[derive(Debug, Clone)]
pub(crate) struct Deadline {
    pub(crate) at: Instant,
    pub(crate) abandoned: Option<CancellationToken>,
}

impl Deadline {
    pub(crate) const fn at(at: Instant) -> Self {
        Self { at, abandoned: None }
    }

    pub(crate) fn check(&self) -> Result<(), CommandError> {
        let is_abandoned = self.abandoned.as_ref().is_some_and(CancellationToken::is_cancelled);
        if Instant::now() < self.at && !is_abandoned { Ok(()) } else { Err(TIMED_OUT) }
    }
}
