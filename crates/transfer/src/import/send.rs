//! Sends one batch until its outcome is known. Retries while the server is unavailable, and can
//! resend the batch without the items that the server rejected.

use std::{
    borrow::Cow,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use anyhow::anyhow;
use kvstore_client::{Backoff, Client, ClientError, EncodedItems, Problem, WriteOutcome};
use kvstore_types::{IdempotencyKey, Revision};
use tokio_util::sync::CancellationToken;

use super::{
    append::AppendRequest,
    batcher::{ImportBatch, OnInvalid},
    field_ttls::{OLDER_SERVER, is_rejected_by_older_server},
    key_display::display_key,
    skipped_collections::AppendPlan,
};
use crate::{
    fitting::{AppendTarget, ItemsRequest, is_body_too_large, is_idempotency_mismatch, send_items},
    frontend::Frontend,
    json::RawFields,
    retry::OutageTracker,
};

/// The number of hex digits of a batch's hash that are included in its idempotency key.
const HASH_DIGITS: usize = 16;
const BAD_REQUEST: u16 = 400;
const CONTENT_TOO_LARGE: u16 = 413;

/// Sends individual batches, using the client and settings shared by the whole import.
pub(super) struct RetryingSender {
    client: Client,
    outage: OutageTracker,
    on_invalid: OnInvalid,
    /// The prefix of the idempotency keys.
    idempotency_prefix: String,
    /// For a restore with metadata, the revision from the last response, which the next request
    /// must include.
    applied_revision: Option<AtomicU64>,
    /// Cancels any wait between retries.
    pub(super) stop: CancellationToken,
}

/// The result of sending a batch. `rejected` contains the line number and reason of each item that
/// the server rejected. The other items were stored, unless `needs_resend` is set.
#[derive(Debug, Default)]
pub(super) struct SendResult {
    pub(super) rejected: Vec<(u64, String)>,
    /// Set if nothing has been stored yet. The caller must save the rejected lines in the state and
    /// then resend the remaining items.
    pub(super) needs_resend: bool,
}

/// The batch was not stored, or its outcome is unknown.
#[derive(Debug)]
pub(super) enum SendError {
    /// The import was stopped while waiting to retry.
    Stopped,
    /// The server's error, and the line numbers of the items that were sent.
    Server(ClientError, Vec<u64>),
}

/// The error for a failed batch. `text` is the message for the user, and `error` lets the caller
/// classify the failure.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct ImportBatchError {
    pub error: ClientError,
    pub text: String,
}

/// The items of a batch that are sent in one request.
struct BatchPart<'a> {
    items: Cow<'a, EncodedItems>,
    /// The line number of each item.
    lines: Vec<u64>,
}

impl RetryingSender {
    pub(super) fn new(
        client: Client,
        outage: OutageTracker,
        on_invalid: OnInvalid,
        idempotency_prefix: String,
        applied_revision: Option<u64>,
    ) -> Self {
        Self {
            client,
            outage,
            on_invalid,
            idempotency_prefix,
            applied_revision: applied_revision.map(AtomicU64::new),
            stop: CancellationToken::new(),
        }
    }

    /// For a restore with metadata, returns the revision that the next request must include.
    pub(super) fn applied_revision(&self) -> Option<u64> {
        self.applied_revision
            .as_ref()
            .map(|applied_revision| applied_revision.load(Ordering::Acquire))
    }

    /// Sends a batch without the items on `skipped_lines`.
    pub(super) async fn send(
        &self,
        batch: &ImportBatch,
        skipped_lines: &[u64],
    ) -> Result<SendResult, SendError> {
        let mut sent = SendResult::default();
        let whole = match skipped_lines {
            [] => BatchPart { items: Cow::Borrowed(&batch.items), lines: batch.lines.clone() },
            _ => without_lines(&batch.items, &batch.lines, |line| skipped_lines.contains(&line)),
        };

        // The parts that remain to be sent, in reverse order.
        let mut parts = vec![whole];
        let mut is_divided = false;

        while let Some(BatchPart { items, lines }) = &parts.pop() {
            // A part is empty if all of its items were rejected, skipped or expired.
            let Some(middle) = lines.get(lines.len() / 2) else { continue };
            let mut key = self.idempotency_key(batch, sent.rejected.len());
            if is_divided {
                key.push_str(&format!("-{middle}-{}", lines.len()));
            }

            let response = self.send_with_retries(|| self.send_once(items, &key)).await;
            match response.ok_or(SendError::Stopped)? {
                Ok(()) => {}
                // The batch was stored before the import was resumed. Its body differs because
                // entries have expired since then, but the stored entries are correct.
                Err(error) if is_idempotency_mismatch(&error) => {}
                Err(error) if items.len() > 1 && is_body_too_large(&error) => {
                    is_divided = true;
                    parts.push(without_lines(items, lines, |line| line < *middle));
                    parts.push(without_lines(items, lines, |line| line >= *middle));
                }
                Err(error) if self.on_invalid == OnInvalid::Skip => {
                    let rejected = rejected_lines(&error, lines);
                    if rejected.is_empty() {
                        return Err(SendError::Server(error, lines.clone()));
                    }
                    if self.applied_revision.is_some() {
                        return Ok(SendResult { rejected, needs_resend: true });
                    }

                    parts.push(without_lines(items, lines, |line| {
                        rejected.iter().any(|(rejected, _)| *rejected == line)
                    }));
                    sent.rejected.extend(rejected);
                }
                Err(error) => return Err(SendError::Server(error, lines.clone())),
            }
        }

        Ok(sent)
    }

    /// Sends one line of a collection. If the line is rejected and can be skipped, this deletes the
    /// elements of the earlier lines.
    pub(super) async fn send_append(
        &self,
        batch: &ImportBatch,
        request: &AppendRequest,
        plan: AppendPlan,
    ) -> Result<SendResult, SendError> {
        if plan == AppendPlan::Omit {
            return Ok(SendResult::default());
        }

        let may_skip = plan == AppendPlan::Skippable && self.on_invalid == OnInvalid::Skip;
        let has_written = AtomicBool::new(false);
        match self.append(batch, request, 0, &has_written).await {
            Err(SendError::Server(error, lines)) if may_skip && is_invalid(request, &error) => {
                if !request.options.replace || has_written.load(Ordering::Relaxed) {
                    let deletion = request.deletion().map_err(|error| {
                        SendError::Server(ClientError::BadAnswer(error.to_string()), lines.clone())
                    })?;
                    self.append(batch, &deletion, request.arrays.len(), &has_written).await?;
                }

                let reason = format!("the whole collection {:?} was skipped: {error}", request.key);
                let rejected = lines.into_iter().zip([reason]).collect();
                Ok(SendResult { rejected, needs_resend: false })
            }
            result => result.map(|()| SendResult::default()),
        }
    }

    async fn append(
        &self,
        batch: &ImportBatch,
        request: &AppendRequest,
        first_call: usize,
        has_written: &AtomicBool,
    ) -> Result<(), SendError> {
        let AppendRequest { key, kind, arrays, .. } = request;
        let mut options = request.options.clone();
        let target = AppendTarget { client: &self.client, key, kind: *kind, has_written };

        for (call, elements) in (first_call..).zip(arrays) {
            let idempotency_key = parse_key(&self.idempotency_key(batch, call))
                .map_err(|error| SendError::Server(error, batch.lines.clone()))?;
            options.idempotency = Some(idempotency_key);

            let response = self.send_with_retries(|| target.append(elements, &options)).await;
            if let Err(error) = response.ok_or(SendError::Stopped)?
                && !is_idempotency_mismatch(&error)
            {
                return Err(SendError::Server(error, batch.lines.clone()));
            }

            // Only the first call may replace the key. The later calls add to its elements.
            options.replace = false;
        }
        Ok(())
    }

    /// Returns the idempotency key, which depends only on the import, the batch's offset and
    /// content, and the number of rejected items or earlier calls.
    fn idempotency_key(&self, batch: &ImportBatch, rejected: usize) -> String {
        let hash = batch.range.blake3.get(..HASH_DIGITS).unwrap_or_default();
        format!("{}-{}-{hash}-{rejected}", self.idempotency_prefix, batch.range.from)
    }

    /// Sends a request with retries and returns the final result, or `None` if the import was
    /// stopped first.
    async fn send_with_retries<T, F>(&self, send: impl Fn() -> F) -> Option<Result<(), ClientError>>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let mut backoff = Backoff::default();
        let mut uncertain = None;

        loop {
            let error = match send().await {
                Ok(_) => {
                    self.outage.record_success();
                    return Some(Ok(()));
                }
                Err(error) => error,
            };

            let Some(wait) = self.outage.retry_delay(&error, &mut backoff) else {
                // Prefer an earlier error with an unknown outcome, because that attempt may have
                // been applied even though the last one was not.
                return Some(Err(match uncertain {
                    Some(earlier) if error.is_retryable() => earlier,
                    _ => error,
                }));
            };
            if error.outcome() == WriteOutcome::Unknown {
                uncertain = Some(error);
            }

            tokio::select! {
                () = self.stop.cancelled() => return None,
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    async fn send_once(&self, items: &EncodedItems, key: &str) -> Result<(), ClientError> {
        let key = parse_key(key)?;
        let request = match self.applied_revision() {
            Some(revision) => ItemsRequest::Restore(Revision(revision)),
            None => ItemsRequest::Batch(&key),
        };

        let revision = send_items(&self.client, items, request).await?;
        if let (Some(applied_revision), Some(revision)) = (&self.applied_revision, revision) {
            applied_revision.store(revision.0, Ordering::Release);
        }
        Ok(())
    }
}

/// Returns whether an append was rejected because of its elements, so that it may be skipped.
fn is_invalid(request: &AppendRequest, error: &ClientError) -> bool {
    matches!(error.status(), Some(BAD_REQUEST | CONTENT_TOO_LARGE))
        && !is_rejected_by_older_server(request.field_ttls, error)
}

fn parse_key(key: &str) -> Result<IdempotencyKey, ClientError> {
    IdempotencyKey::new(key).map_err(|error| ClientError::BadAnswer(error.to_string()))
}

/// Returns the items and their line numbers, except for the lines that match `is_excluded`.
fn without_lines(
    items: &EncodedItems,
    lines: &[u64],
    is_excluded: impl Fn(u64) -> bool,
) -> BatchPart<'static> {
    let kept_items = items.filter(|at| lines.get(at).is_none_or(|line| !is_excluded(*line)));
    let kept_lines = lines.iter().copied().filter(|line| !is_excluded(*line)).collect();
    BatchPart { items: Cow::Owned(kept_items), lines: kept_lines }
}

/// Returns the line number and reason of each item that an error identifies. `lines` has the line
/// numbers of the items in the request.
fn rejected_lines(error: &ClientError, lines: &[u64]) -> Vec<(u64, String)> {
    let faults = item_errors(error).unwrap_or_default();
    let mut rejected: Vec<_> =
        faults.into_iter().filter_map(|(at, reason)| Some((*lines.get(at)?, reason))).collect();

    // A 413 response does not identify an item, but a batch of one item leaves no doubt.
    if rejected.is_empty()
        && error.status() == Some(CONTENT_TOO_LARGE)
        && let [line] = lines
    {
        rejected.push((*line, error.to_string()));
    }
    rejected
}

/// Returns the index and error message of each rejected item, or `None` if the error is not only
/// about individual items.
fn item_errors(error: &ClientError) -> Option<Vec<(usize, String)>> {
    let ClientError::Refused { problem } = error else { return None };

    let mut item_errors = Vec::new();
    for item_error in &problem.errors {
        let at = item_index(item_error.pointer.as_deref()?)?;
        item_errors.push((at, item_error.detail.clone()));
    }
    (!item_errors.is_empty()).then_some(item_errors)
}

/// Extracts the index of an item from a JSON pointer into the batch.
fn item_index(pointer: &str) -> Option<usize> {
    pointer.strip_prefix("/items/")?.split('/').next()?.parse().ok()
}

impl SendError {
    pub(super) fn explain(self, batch: &ImportBatch, frontend: &dyn Frontend) -> anyhow::Error {
        let Self::Server(error, lines) = self else {
            return anyhow!("the import was stopped while the server was unavailable");
        };

        if let (Some(faults), ClientError::Refused { problem }) = (item_errors(&error), &error) {
            let text = format_item_errors(&faults, batch, &lines, problem);
            return ImportBatchError { error, text }.into();
        }

        let first = lines.first().copied().unwrap_or(batch.totals.lines);
        let outcome = match error.outcome() {
            WriteOutcome::NotApplied => "and was not stored",
            WriteOutcome::Unknown => "and may or may not have been stored",
        };
        let explained = match &batch.append {
            Some(append) if is_rejected_by_older_server(append.field_ttls, &error) => {
                OLDER_SERVER.to_owned()
            }
            _ => frontend.describe(&error),
        };
        let request = match &batch.append {
            Some(append) => format!("the append to the collection {:?}", append.key),
            None => format!("the batch of {} items starting", lines.len()),
        };

        let text = format!("{request} at {} {first} failed {outcome}: {explained:#}", batch.unit);
        ImportBatchError { error, text }.into()
    }
}

/// Adds the key to the reason for rejecting an item, because a user cannot find an item of a Redis
/// server or a dump by its number.
pub(super) fn with_key(reason: &str, batch: &ImportBatch, line: u64) -> String {
    if batch.unit == "item"
        && let Some(key) = key_at_line(batch, line)
    {
        format!("{reason} (key {})", display_key(key.as_bytes()))
    } else {
        reason.to_owned()
    }
}

fn key_at_line(batch: &ImportBatch, line: u64) -> Option<String> {
    if let Some(append) = &batch.append {
        return Some(append.key.as_str().to_owned());
    }

    let at = batch.lines.binary_search(&line).ok()?;
    let item = str::from_utf8(batch.items.get(at)?).ok()?;
    let key = RawFields::parse(item)?.get("key")?;
    serde_json::from_str(key).ok()
}

/// Formats the first few item errors with their line numbers.
fn format_item_errors(
    item_errors: &[(usize, String)],
    batch: &ImportBatch,
    lines: &[u64],
    problem: &Problem,
) -> String {
    const ERRORS_SHOWN_MAX: usize = 5;

    let messages = item_errors.iter().take(ERRORS_SHOWN_MAX).map(|(at, reason)| {
        let line = lines.get(*at).copied().unwrap_or_default();
        format!("{} {line}: {}", batch.unit, with_key(reason, batch, line))
    });
    let mut text = messages.collect::<Vec<_>>().join("\n  ");

    if item_errors.len() > ERRORS_SHOWN_MAX {
        text.push_str(&format!("\n  and {} more", item_errors.len() - ERRORS_SHOWN_MAX));
    }

    text.push_str(&format!(
        "; the server rejected the batch (HTTP {}) and stored none of it; fix the input, or skip \
         invalid entries with --skip-invalid",
        problem.status
    ));
    text
}
