//! Receives request bodies and enforces the size limits, the memory budget, and a minimum upload
//! rate.
//!
//! The *memory budget* limits the total memory of in-flight requests. A body's *reservation* is its
//! share of that budget. It grows with each chunk to `BODY_COPIES` times the bytes received.
//!
//! A body must fit both its size setting and the budget. A body with an *attachment* (one line of
//! JSON followed by a raw value) has looser limits, and its *allowance* is the extra room for that
//! line. For example, with a budget of 64 MiB:
//!
//! ```text
//!                   longest body (`budget_bytes_max`)   largest reservation (`memory_max`)
//! ordinary body     32 MiB                              64 MiB
//! with attachment   64 MiB + allowance                  56 MiB
//! ```

use std::{
    future::{Future, poll_fn},
    pin::{Pin, pin},
    sync::atomic::Ordering,
    task::{Context, Poll},
    time::Duration,
};

use axum_core::body::Body;
use bytes::Bytes;
use futures_util::FutureExt;
use http::{HeaderMap, header};
use http_body::{Body as HttpBody, Frame};
use http_body_util::BodyExt;
use kvstore_service::{RejectionReason, Reservation, Upload, log_setting_once, long_work};
use kvstore_types::limits::ITEM_OVERHEAD_BYTES;
use tokio::time::Instant;

use crate::{
    limits::{BODY_COPIES, BODY_PROGRESS_BYTES},
    problem::{ApiProblem, ProblemKind},
    state::{Delivery, RequestContext},
};

/// The initial capacity of a body's buffer, unless the declared length is smaller.
const INITIAL_CAPACITY_BYTES: usize = 64 << 10;

/// A body size limit and the name of the setting that controls it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BodyLimit {
    pub(crate) bytes: usize,
    pub(crate) name: &'static str,
}

/// A fully received body and its reservation in the memory budget.
#[derive(Debug)]
pub(crate) struct ReceivedBody<'a> {
    pub(crate) bytes: Vec<u8>,
    upload: Upload<'a>,
    /// The size that the reservation does not exceed.
    memory_max: u64,
    delivery: Delivery,
}

impl ReceivedBody<'_> {
    /// Resizes the reservation. The cap keeps a body that just fit the budget from being rejected
    /// for its overhead.
    async fn reserve(&mut self, bytes: u64) -> Result<(), ApiProblem> {
        let resize = self.upload.resize(bytes.min(self.memory_max));
        match self.delivery {
            Delivery::Direct => Ok(resize.await?),
            // The request is one of those in a `POST /calls/`. It must not wait for memory, because
            // the other requests of that list may hold their memory until this request has ended.
            Delivery::InList => {
                let resized = resize.now_or_never().ok_or(RejectionReason::MemoryFull)?;
                Ok(resized?)
            }
        }
    }

    /// Appends a chunk to a body whose `Content-Length` is `declared`.
    fn append(&mut self, data: &[u8], declared: usize) -> Result<(), ApiProblem> {
        let length = self.bytes.len() + data.len();
        if length > self.bytes.capacity() {
            let additional = buffer_capacity(length, declared) - self.bytes.len();
            self.bytes.try_reserve_exact(additional).map_err(|_| memory_exhausted())?;
        }

        self.bytes.extend_from_slice(data);
        Ok(())
    }

    /// Returns the bytes and the reservation, which also covers the values parsed from them.
    pub(crate) fn into_parts(self) -> (Vec<u8>, Reservation) {
        (self.bytes, self.upload.finish())
    }

    /// Drops the body and resizes the memory reservation to fit the parsed batch, which has `items`
    /// items and `batch_bytes` bytes. A batch of short items needs more memory than the body did,
    /// because each item has a fixed overhead. A batch of base64 values needs less, because they
    /// have been decoded. The reservation is held until the response is sent.
    ///
    /// # Errors
    /// Returns 503 if the memory budget is exhausted. Nothing has been written at that point.
    pub(crate) async fn into_batch_reservation(
        mut self,
        items: usize,
        batch_bytes: usize,
    ) -> Result<Reservation, ApiProblem> {
        self.bytes = Vec::new();
        self.reserve(peak_memory(batch_bytes) + (items * ITEM_OVERHEAD_BYTES) as u64).await?;
        Ok(self.upload.finish())
    }
}

/// Returns the peak memory needed for a body or batch of `bytes` bytes. The raw body and the values
/// coexist during parsing, and the values and the storage engine's write batch coexist afterward.
const fn peak_memory(bytes: usize) -> u64 {
    bytes as u64 * BODY_COPIES
}

/// Receives a body. Memory for each chunk and its later copies is reserved as the chunk arrives, so
/// a client cannot exhaust the budget just by declaring a large length.
///
/// # Errors
/// Returns 413 if the body exceeds the limit, 503 if the memory budget is exhausted, 408 if the
/// upload is too slow, and 400 if it is interrupted.
pub(crate) async fn receive<'a>(
    api: &'a RequestContext<'_>,
    headers: &HeaderMap,
    body: Body,
    limit: BodyLimit,
) -> Result<ReceivedBody<'a>, ApiProblem> {
    let no_allowance = 0;
    receive_with_allowance(api, headers, body, limit, no_allowance).await
}

/// Like [`receive`], but the body may exceed the limits by `allowance` bytes. Only a body with an
/// attachment (see `attachment.rs`) has an allowance.
pub(super) async fn receive_with_allowance<'a>(
    api: &'a RequestContext<'_>,
    headers: &HeaderMap,
    mut body: Body,
    limit: BodyLimit,
    allowance: usize,
) -> Result<ReceivedBody<'a>, ApiProblem> {
    let size_limits = SizeLimits::new(api, limit, allowance);
    let declared = declared_length(headers);
    size_limits.check(api, declared, Some(declared))?;

    let declared = declared as usize;
    let mut received = ReceivedBody {
        bytes: Vec::new(),
        memory_max: size_limits.memory_max,
        upload: api.session.upload(),
        delivery: api.delivery,
    };

    let mut deadlines = UploadDeadlines::new(api);
    while let Some(data) = next_data(api, &mut body, &received.upload, &deadlines).await? {
        let length = received.bytes.len() + data.len();
        size_limits.check(api, length as u64, None)?;

        received.reserve(peak_memory(length)).await.map_err(ApiProblem::close)?;
        received.append(&data, declared)?;
        deadlines.record_progress(data.len());

        if crosses_yield_boundary(length - data.len(), length) {
            // The socket of a fast client never blocks, so this is the only pause.
            tokio::task::yield_now().await;
        }
    }

    if received.bytes.len() >= long_work::BYTES_MIN {
        // The caller runs the request through `long_work::run`, which reads this flag before each
        // poll. After the yield, the parsing of the body therefore no longer stalls the other
        // connections of this worker thread.
        api.has_large_body.store(true, Ordering::Relaxed);
        tokio::task::yield_now().await;
    }
    Ok(received)
}

/// The limits on the size of one body, from its setting and from the memory budget.
struct SizeLimits {
    setting: BodyLimit,
    /// The number of bytes that do not count toward `setting`.
    allowance: u64,
    /// The longest body that the memory budget allows.
    budget_bytes_max: u64,
    /// The most memory that is reserved for the body.
    memory_max: u64,
}

impl SizeLimits {
    fn new(api: &RequestContext<'_>, setting: BodyLimit, allowance: usize) -> Self {
        let budget = api.session.budget().limit();
        let allowance = allowance as u64;
        let has_attachment = allowance > 0;
        if !has_attachment {
            return Self {
                setting,
                allowance,
                budget_bytes_max: budget / BODY_COPIES,
                memory_max: budget,
            };
        }

        // An attachment must be able to write back any stored value.
        Self {
            setting,
            allowance,
            // A value can grow to the size of the budget, for example through `SETBIT`.
            budget_bytes_max: budget.saturating_add(allowance),
            // The budget is never completely free, so reserving all of it would always fail.
            memory_max: budget / 8 * 7,
        }
    }

    /// Rejects a body of `length` bytes if it is too long. The error quotes `declared`, if present.
    fn check(
        &self,
        api: &RequestContext<'_>,
        length: u64,
        declared: Option<u64>,
    ) -> Result<(), ApiProblem> {
        if length.saturating_sub(self.allowance) > self.setting.bytes as u64 {
            return Err(too_large(self.setting, declared));
        }
        if length > self.budget_bytes_max {
            return Err(over_budget(api));
        }
        Ok(())
    }
}

/// Returns whether a growing body has passed another multiple of `long_work::BYTES_MIN`.
const fn crosses_yield_boundary(previous_length: usize, length: usize) -> bool {
    length / long_work::BYTES_MIN > previous_length / long_work::BYTES_MIN
}

/// Returns the capacity for a body of which `length` bytes have arrived. It does not exceed the
/// `declared` length, because the unused part of a recycled buffer is resident too.
fn buffer_capacity(length: usize, declared: usize) -> usize {
    let doubled = length.saturating_mul(2);
    // Without `Content-Length`, the declared length is 0.
    let is_total_unknown = declared < length;
    if is_total_unknown { doubled } else { doubled.max(INITIAL_CAPACITY_BYTES).min(declared) }
}

/// Returns the value of `Content-Length`, or 0 if there is none.
fn declared_length(headers: &HeaderMap) -> u64 {
    headers
        .get(header::CONTENT_LENGTH)
        .and_then(|length| length.to_str().ok()?.parse().ok())
        .unwrap_or(0)
}

/// Enforces a minimum upload rate, because a slow upload also holds memory. In each period, either
/// `BODY_PROGRESS_BYTES` or the rest of the body must arrive.
struct UploadDeadlines {
    period: Duration,
    /// The end of the current period. `bytes` counts the bytes received in it.
    period_end: Instant,
    bytes: usize,
    /// The deadline for the entire body.
    deadline: Instant,
}

impl UploadDeadlines {
    fn new(api: &RequestContext<'_>) -> Self {
        let now = Instant::now();
        let period = api.options.body_idle_timeout;
        Self {
            period,
            period_end: now + period,
            bytes: 0,
            deadline: now + api.options.body_timeout,
        }
    }

    fn record_progress(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes >= BODY_PROGRESS_BYTES {
            self.bytes = 0;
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

/// Returns the next chunk of a body. No timer is created if the chunk is already available.
async fn next_data(
    api: &RequestContext<'_>,
    body: &mut Body,
    upload: &Upload<'_>,
    deadlines: &UploadDeadlines,
) -> Result<Option<Bytes>, ApiProblem> {
    loop {
        let mut frame = pin!(body.frame());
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

pub(super) fn too_large(limit: BodyLimit, declared: Option<u64>) -> ApiProblem {
    let BodyLimit { bytes, name } = limit;
    let detail = match declared {
        Some(length) => format!("The body has {length} bytes; the limit is {bytes} ({name})."),
        None => format!("The body exceeds the limit of {bytes} bytes ({name})."),
    };

    match name {
        "max_value_bytes" => log_setting_once("--max-value-bytes", &detail),
        "max_body_bytes" => log_setting_once("--max-body-bytes", &detail),
        _ => {}
    }

    ApiProblem::new(ProblemKind::TooLarge, detail).close()
}

fn interrupted() -> ApiProblem {
    let detail = "The request body was interrupted or has invalid HTTP framing.";
    ApiProblem::new(ProblemKind::BadRequest, detail).close()
}

fn memory_exhausted() -> ApiProblem {
    ApiProblem::from(RejectionReason::MemoryFull).close()
}

fn over_budget(api: &RequestContext<'_>) -> ApiProblem {
    let limit = api.session.budget().limit() / BODY_COPIES;
    let detail = format!(
        "The body exceeds the {limit} bytes that the memory budget for in-flight requests allows \
         (one eighth of memory_mb)."
    );
    log_setting_once("--memory-mb", &detail);
    ApiProblem::new(ProblemKind::TooLarge, detail).close()
}

/// An empty body that does not report a length. It is used for HEAD responses whose length is
/// unknown without reading the value.
pub(crate) struct UnknownLengthBody;

impl HttpBody for UnknownLengthBody {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Poll::Ready(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_doubles_up_to_the_declared_length() {
        for (length, declared, capacity) in [
            (10, 10, 10),
            (10, 1 << 30, INITIAL_CAPACITY_BYTES),
            (100_000, 400_000, 200_000),
            (300_000, 400_000, 400_000),
            (300_000, 0, 600_000),
        ] {
            assert_eq!(buffer_capacity(length, declared), capacity, "{length} of {declared}");
        }
    }
}
