//! Receives request bodies and enforces the size limits, the memory budget, and a minimum upload
//! rate.
//!
//! A body's *reservation* is its share of the [memory budget](crate::limits), and grows with each
//! chunk.

mod buffer;
mod chunks;
mod size_limits;

use std::sync::atomic::Ordering;

use axum_core::body::Body;
use futures_util::FutureExt;
use http::{HeaderMap, header};
use kvstore_service::{RejectionReason, Reservation, Upload, long_work};
use kvstore_types::limits::ITEM_OVERHEAD_BYTES;

use self::chunks::{UploadDeadlines, memory_exhausted, next_chunk};
pub(crate) use self::size_limits::{BodyLength, BodyLimit, SizeLimits, too_large};
use crate::{
    limits::BODY_COPIES,
    problem::ApiProblem,
    state::{Delivery, RequestContext},
};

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
    receive_within(api, headers, body, SizeLimits::ordinary(api, limit)).await
}

/// Like [`receive`], but with any size limits.
pub(super) async fn receive_within<'a>(
    api: &'a RequestContext<'_>,
    headers: &HeaderMap,
    mut body: Body,
    size_limits: SizeLimits,
) -> Result<ReceivedBody<'a>, ApiProblem> {
    let declared = declared_length(headers);
    if let Some(declared) = declared {
        size_limits.check(api, BodyLength::Declared(declared))?;
    }

    let mut received = ReceivedBody {
        bytes: Vec::new(),
        memory_max: size_limits.memory_max,
        upload: api.session.upload(),
        delivery: api.delivery,
    };

    let mut deadlines = UploadDeadlines::new(api);
    while let Some(chunk) = next_chunk(api, &mut body, &received.upload, &deadlines).await? {
        let previous_length = received.bytes.len();
        let length = previous_length + chunk.len();
        size_limits.check(api, BodyLength::Received(length as u64))?;

        received.reserve(peak_memory(length)).await.map_err(ApiProblem::close)?;
        buffer::append(&mut received.bytes, &chunk, declared).map_err(|_| memory_exhausted())?;
        deadlines.record_progress(chunk.len());

        if crosses_yield_boundary(previous_length, length) {
            // The socket of a fast client never blocks, so other tasks would otherwise not run.
            tokio::task::yield_now().await;
        }
    }

    if received.bytes.len() >= long_work::BYTES_MIN {
        // Parsing this body would stall the other connections of this worker thread. The flag makes
        // the middleware hand them to another thread. It is only read between polls, so yield once.
        api.has_large_body.store(true, Ordering::Relaxed);
        tokio::task::yield_now().await;
    }
    Ok(received)
}

fn declared_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Returns the peak memory needed for a body or batch of `bytes` bytes. The raw body and the values
/// coexist during parsing, and the values and the storage engine's write batch coexist afterward.
const fn peak_memory(bytes: usize) -> u64 {
    bytes as u64 * BODY_COPIES
}

/// Returns whether a growing body has passed another multiple of `long_work::BYTES_MIN`.
const fn crosses_yield_boundary(previous_length: usize, length: usize) -> bool {
    length / long_work::BYTES_MIN > previous_length / long_work::BYTES_MIN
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
        let overhead = (items * ITEM_OVERHEAD_BYTES) as u64;
        self.reserve(peak_memory(batch_bytes) + overhead).await?;
        Ok(self.upload.finish())
    }

    /// Resizes the reservation. The cap keeps a body that just fit the budget from being rejected
    /// for its overhead.
    async fn reserve(&mut self, bytes: u64) -> Result<(), ApiProblem> {
        let resize = self.upload.resize(bytes.min(self.memory_max));
        match self.delivery {
            Delivery::Direct => Ok(resize.await?),
            // The request is one of those in a `POST /calls/`. It must not wait for memory, because
            // the other requests of that list may hold their memory until this request has ended.
            Delivery::InList { .. } => {
                let resized = resize.now_or_never().ok_or(RejectionReason::MemoryFull)?;
                Ok(resized?)
            }
        }
    }
}
