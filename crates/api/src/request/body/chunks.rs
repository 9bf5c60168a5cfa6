//! Waits for the chunks of a request body, and fails an upload that is too slow.

use std::{future::poll_fn, pin::pin, task::Poll, time::Duration};

use axum_core::body::Body;
use bytes::Bytes;
use http_body_util::BodyExt;
use kvstore_service::{RejectionReason, Upload};
use tokio::time::Instant;

use crate::{
    limits::BODY_PROGRESS_BYTES,
    problem::{ApiProblem, ProblemKind},
    state::RequestContext,
};

/// Returns the next chunk of a body, or `None` at its end.
pub(super) async fn next_chunk(
    api: &RequestContext<'_>,
    body: &mut Body,
    upload: &Upload<'_>,
    deadlines: &UploadDeadlines,
) -> Result<Option<Bytes>, ApiProblem> {
    loop {
        let mut frame = pin!(body.frame());
        // Poll once before waiting, so that a chunk that is already available needs no timer.
        let first_poll = poll_fn(|cx| Poll::Ready(frame.as_mut().poll(cx))).await;
        let next = match first_poll {
            Poll::Ready(next) => next,
            Poll::Pending => {
                // A request that waits for its client must not count toward the in-flight limit.
                let _pause = api.session.pause();
                tokio::select! {
                    next = frame => next,
                    () = tokio::time::sleep_until(deadlines.earliest()) => {
                        return Err(deadlines.timed_out());
                    }
                    // The memory of this upload is needed for an older upload.
                    () = upload.displaced() => return Err(memory_exhausted()),
                }
            }
        };

        let Some(frame) = next else { return Ok(None) };
        let frame = frame.map_err(|_| interrupted())?;
        // Any frame other than data contains trailers, which are ignored.
        if let Ok(data) = frame.into_data() {
            return Ok(Some(data));
        }
    }
}

fn interrupted() -> ApiProblem {
    let detail = "The request body was interrupted or has invalid HTTP framing.";
    ApiProblem::new(ProblemKind::BadRequest, detail).close()
}

pub(super) fn memory_exhausted() -> ApiProblem {
    ApiProblem::from(RejectionReason::MemoryFull).close()
}

/// Enforces a minimum upload rate, because a slow upload also holds memory. In each period, either
/// `BODY_PROGRESS_BYTES` or the rest of the body must arrive.
pub(super) struct UploadDeadlines {
    period: Duration,
    /// The end of the current period.
    period_end: Instant,
    bytes_in_period: usize,
    /// The deadline for the entire body.
    deadline: Instant,
}

impl UploadDeadlines {
    pub(super) fn new(api: &RequestContext<'_>) -> Self {
        let now = Instant::now();
        let period = api.options.body_idle_timeout;
        Self {
            period,
            period_end: now + period,
            bytes_in_period: 0,
            deadline: now + api.options.body_timeout,
        }
    }

    pub(super) fn record_progress(&mut self, bytes: usize) {
        self.bytes_in_period += bytes;
        if self.bytes_in_period >= BODY_PROGRESS_BYTES {
            self.bytes_in_period = 0;
            self.period_end = Instant::now() + self.period;
        }
    }

    /// Returns the time at which the upload fails unless more data arrives.
    fn earliest(&self) -> Instant {
        self.period_end.min(self.deadline)
    }

    fn timed_out(&self) -> ApiProblem {
        let detail = if self.deadline <= self.period_end {
            "The request body did not arrive in time.".to_owned()
        } else {
            format!(
                "The upload is too slow. Send at least {BODY_PROGRESS_BYTES} bytes every {} s.",
                self.period.as_secs_f32()
            )
        };
        ApiProblem::new(ProblemKind::BodyTimeout, detail).close()
    }
}
