//! Sends a batch that consists of one line with elements of a collection.
//!
//! With `--skip-invalid`, a rejected line skips the whole collection, so the elements that are
//! already stored are deleted. Each request has a number, from which its idempotency key derives.
//!
//! A collection is also skipped if the server evicts it between two lines. The later lines would otherwise
//! create a collection without its beginning.

use std::sync::atomic::{AtomicBool, Ordering};

use kvstore_client::{AppendOptions, ClientError};
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::{
    error::SendError,
    rejection::{CONTENT_TOO_LARGE, RejectedLine},
    retrying::{Delivery, RetryingSender, SendResult, parse_key},
};
use crate::{
    cache_prefixes::read_cache,
    fitting::AppendTarget,
    import::{
        batch::{ImportBatch, OnInvalid},
        record::append::AppendRequest,
        state::skipped_collections::AppendPlan,
    },
};

/// The request number of the first append for a line.
const FIRST_REQUEST_NUMBER: usize = 0;
const BAD_REQUEST: u16 = 400;
pub(super) const EVICTED: &str =
    "the cache evicted it before it was complete; raise --cache-max-mb";

/// One line of a collection while it is sent.
#[derive(Default)]
struct LineProgress {
    /// Whether an earlier line of this import has created the collection.
    continues_copy: bool,
    /// Set as soon as the server has accepted any elements.
    has_written: AtomicBool,
    was_evicted: AtomicBool,
}

/// Sends one line of a collection. If the line is rejected and can be skipped, this deletes the
/// elements of the earlier lines. With `AppendPlan::Omit`, nothing is sent, because the
/// collection is already being skipped.
pub(super) async fn send_append(
    sender: &RetryingSender,
    batch: &ImportBatch,
    request: &AppendRequest,
    plan: AppendPlan,
) -> Result<SendResult, SendError> {
    if plan == AppendPlan::Omit {
        return Ok(SendResult::default());
    }

    let continues_collection = !request.options.replace;
    let continues_copy = continues_collection && plan == AppendPlan::Skippable;
    let progress = LineProgress { continues_copy, ..LineProgress::default() };
    let result = append(sender, batch, request, FIRST_REQUEST_NUMBER, &progress).await;

    let may_skip = plan == AppendPlan::Skippable && sender.on_invalid == OnInvalid::Skip;
    let (cause, lines) = match result {
        Ok(()) if progress.was_evicted.into_inner() => (EVICTED.to_owned(), batch.lines.clone()),
        Ok(()) => return Ok(SendResult::default()),
        Err(SendError::Server(error, lines)) if may_skip && is_invalid(&error) => {
            (error.to_string(), lines)
        }
        Err(failure) => return Err(failure),
    };

    let is_partly_stored = continues_collection || progress.has_written.into_inner();
    if is_partly_stored {
        delete_collection(sender, batch, request).await?;
    }

    let reason = format!("the whole collection {:?} was skipped: {cause}", request.key);
    let mut rejected = Vec::new();
    if let Some(&line) = lines.first() {
        rejected.push(RejectedLine { line, reason });
    }
    Ok(SendResult { rejected, needs_resend: false })
}

/// Deletes the collection that a rejected request appends to.
async fn delete_collection(
    sender: &RetryingSender,
    batch: &ImportBatch,
    rejected_request: &AppendRequest,
) -> Result<(), SendError> {
    let deletion = rejected_request.deletion().map_err(|error| {
        SendError::Server(ClientError::BadAnswer(error.to_string()), batch.lines.clone())
    })?;

    // Each array of the rejected request has a request number. The deletion takes the next
    // number, so that it has a separate idempotency key.
    let request_number = FIRST_REQUEST_NUMBER + rejected_request.arrays.len();
    append(sender, batch, &deletion, request_number, &LineProgress::default()).await
}

/// Appends each array of elements with a separate request.
async fn append(
    sender: &RetryingSender,
    batch: &ImportBatch,
    request: &AppendRequest,
    first_request_number: usize,
    progress: &LineProgress,
) -> Result<(), SendError> {
    let AppendRequest { key, kind, arrays, .. } = request;
    let mut options = request.options.clone();
    let has_written = &progress.has_written;
    let target = AppendTarget { client: &sender.client, key, kind: *kind, has_written };

    for (request_number, elements) in (first_request_number..).zip(arrays) {
        let idempotency_key = parse_key(&sender.idempotency_key(batch, request_number))
            .map_err(|error| SendError::Server(error, batch.lines.clone()))?;
        options.idempotency = Some(idempotency_key);

        match sender.send_with_retries(|| append_array(&target, elements, &options, progress)).await
        {
            Delivery::Applied(_) => {}
            Delivery::Stopped => return Err(SendError::Stopped),
            Delivery::Failed(error) => return Err(SendError::Server(error, batch.lines.clone())),
        }

        // Only the first request may replace the key. The later ones add to its elements.
        options.replace = false;
    }
    Ok(())
}

async fn append_array(
    target: &AppendTarget<'_>,
    array: &RawValue,
    options: &AppendOptions,
    progress: &LineProgress,
) -> Result<(), ClientError> {
    let length = target.append(array, options).await?.length;
    if !progress.continues_copy {
        return Ok(());
    }

    // Outside a cache, the earlier elements can only be missing because they have expired.
    let sent_count =
        serde_json::from_str::<Vec<IgnoredAny>>(array.get()).map_or(0, |sent| sent.len());
    if length <= sent_count as u64
        && let Some(cache) = read_cache(target.client).await?
        && cache.covers(target.key.as_str())
    {
        progress.was_evicted.store(true, Ordering::Relaxed);
    }
    Ok(())
}

/// Returns whether an append was rejected because of its elements, so that it may be skipped.
fn is_invalid(error: &ClientError) -> bool {
    matches!(error.status(), Some(BAD_REQUEST | CONTENT_TOO_LARGE))
}
