//! Request bodies: received within their limits, the byte budget and a least rate.

use std::{
    future::{Future, poll_fn},
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, header};
use http_body::{Body as HttpBody, Frame};
use http_body_util::BodyExt;
use kvstore_service::{Reason, Reservation, Upload};
use kvstore_types::limits::ITEM_OVERHEAD_BYTES;
use tokio::time::Instant;

use crate::{
    limits::{BODY_COPIES, BODY_PROGRESS_BYTES},
    problem::{Kind, Problem},
    state::Api,
};

/// Memory that a body gets at first, unless more of it is there or it is shorter.
const INITIAL_CAPACITY_BYTES: usize = 64 << 10;

/// A limit with the name of its setting.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BodyLimit {
    pub(crate) bytes: usize,
    pub(crate) name: &'static str,
}

/// A body that has arrived, with its share of the budget.
#[derive(Debug)]
pub(crate) struct ReceivedBody<'a> {
    pub(crate) bytes: Vec<u8>,
    upload: Upload<'a>,
}

impl ReceivedBody<'_> {
    /// The bytes, and the share that they and what is made of them take.
    pub(crate) fn into_parts(self) -> (Vec<u8>, Reservation) {
        (self.bytes, self.upload.finish())
    }

    /// Gives the body up for a batch of so many items and bytes that was parsed from it, which takes more where items are short, and
    /// less where values were base64. The share that is left is held until the answer is sent.
    ///
    /// # Errors
    /// 503 without room. Nothing was written yet.
    pub(crate) async fn into_batch_reservation(
        self,
        api: &Api<'_>,
        items: usize,
        weight: usize,
    ) -> Result<Reservation, Problem> {
        let Self { bytes, mut upload } = self;
        drop(bytes);
        let needed = peak_memory(weight) + (items * ITEM_OVERHEAD_BYTES) as u64;
        // One whose body just fitted is not refused for what surrounds its items.
        upload.resize(needed.min(api.service.budget().limit())).await?;
        Ok(upload.finish())
    }
}

/// What a body or a batch of so many bytes takes, at most: while it is parsed, as it arrived and as values; then as values and as
/// the engine's write.
const fn peak_memory(bytes: usize) -> u64 {
    bytes as u64 * BODY_COPIES
}

/// Receives a body. Room for each piece, and for the copies that will be made of it, is taken out of the budget as it comes: a length
/// that was only promised takes nothing from others.
///
/// # Errors
/// 413 over the limit, 503 without room, 408 where it is too slow, 400 where it breaks off.
pub(crate) async fn receive<'a>(
    api: &'a Api<'_>,
    headers: &HeaderMap,
    mut body: Body,
    limit: BodyLimit,
) -> Result<ReceivedBody<'a>, Problem> {
    let declared = declared_length(headers);
    if declared > limit.bytes as u64 {
        return Err(too_large(limit, Some(declared)));
    }
    let declared = declared as usize;
    let budget = api.service.budget().limit();
    if peak_memory(declared) > budget {
        return Err(over_budget(api));
    }
    let mut received = ReceivedBody { bytes: Vec::new(), upload: api.service.upload() };
    let mut deadlines = UploadDeadlines::new(api);
    while let Some(data) = next_data(api, &mut body, &received.upload, &deadlines).await? {
        let length = received.bytes.len() + data.len();
        if length > limit.bytes {
            return Err(too_large(limit, None));
        }
        if peak_memory(length) > budget {
            return Err(over_budget(api));
        }
        received
            .upload
            .resize(peak_memory(length))
            .await
            .map_err(|error| Problem::from(error).close())?;
        // A small body is there at once, mostly; a large one gets no more memory than twice what has come.
        let additional = if received.bytes.is_empty() {
            declared.clamp(data.len(), data.len().max(INITIAL_CAPACITY_BYTES))
        } else {
            data.len()
        };
        received.bytes.try_reserve(additional).map_err(|_| memory_exhausted())?;
        received.bytes.extend_from_slice(&data);
        deadlines.record_progress(data.len());
    }
    Ok(received)
}

/// The length that the head declares; 0 where it declares none.
fn declared_length(headers: &HeaderMap) -> u64 {
    headers
        .get(header::CONTENT_LENGTH)
        .and_then(|length| length.to_str().ok()?.parse().ok())
        .unwrap_or(0)
}

/// The least rate of an upload: in each period a part of some size must come, or the rest. A body that trickles holds memory too.
struct UploadDeadlines {
    period: Duration,
    /// When the part must be there, and how much of it has come.
    period_end: Instant,
    bytes: usize,
    /// When the whole body must be there.
    deadline: Instant,
}

impl UploadDeadlines {
    fn new(api: &Api<'_>) -> Self {
        let (now, period) = (Instant::now(), api.options.body_idle_timeout);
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

    fn timed_out(&self) -> Problem {
        let detail = if self.deadline <= self.period_end {
            "The body took too long to arrive.".to_owned()
        } else {
            format!(
                "The body arrives too slowly: send at least {BODY_PROGRESS_BYTES} bytes in {} s.",
                self.period.as_secs_f32()
            )
        };
        Problem::new(Kind::BodyTimeout, detail).close()
    }
}

/// The next piece of a body. A piece that is there already costs no timer.
async fn next_data(
    api: &Api<'_>,
    body: &mut Body,
    upload: &Upload<'_>,
    deadlines: &UploadDeadlines,
) -> Result<Option<Bytes>, Problem> {
    loop {
        let mut frame = pin!(body.frame());
        let first_poll = poll_fn(|cx| Poll::Ready(frame.as_mut().poll(cx))).await;
        let next = match first_poll {
            Poll::Ready(next) => next,
            Poll::Pending => {
                let _pause = api.service.pause();
                tokio::select! {
                    next = frame => next,
                    () = tokio::time::sleep_until(deadlines.period_end.min(deadlines.deadline)) => return Err(deadlines.timed_out()),
                    () = upload.displaced() => return Err(memory_exhausted()),
                }
            }
        };
        match next {
            None => return Ok(None),
            Some(Ok(frame)) => match frame.into_data() {
                Ok(data) => return Ok(Some(data)),
                // Trailers say nothing that this server takes.
                Err(_) => continue,
            },
            Some(Err(_)) => {
                return Err(Problem::new(
                    Kind::BadRequest,
                    "The body broke off or is not framed as HTTP asks.",
                )
                .close());
            }
        }
    }
}

fn too_large(limit: BodyLimit, declared: Option<u64>) -> Problem {
    let BodyLimit { bytes, name } = limit;
    let detail = match declared {
        Some(length) => format!("The body has {length} bytes; the limit is {bytes} ({name})."),
        None => format!("The body is longer than {bytes} bytes, which is the limit ({name})."),
    };
    Problem::new(Kind::TooLarge, detail).close()
}

fn memory_exhausted() -> Problem {
    Problem::from(Reason::MemoryFull).close()
}

fn over_budget(api: &Api<'_>) -> Problem {
    let limit = api.service.budget().limit() / BODY_COPIES;
    let detail = format!(
        "The body is larger than the memory for requests in flight allows: {limit} bytes (an eighth of memory_mb)."
    );
    Problem::new(Kind::TooLarge, detail).close()
}

/// The body of an answer to HEAD whose length is not known without reading the value: empty, and saying nothing of a length.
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
