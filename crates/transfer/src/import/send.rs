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
            [] => (Cow::Borrowed(&batch.items), batch.lines.clone()),
            _ => without_lines(&batch.items, &batch.lines, |line| skipped_lines.contains(&line)),
        };

        // The parts that remain to be sent, in reverse order.
        let mut parts = vec![whole];
        let mut is_divided = false;
        while let Some((items, lines)) = &parts.pop() {
            let Some(middle) = lines.get(lines.len() / 2) else { continue };
            let mut key = self.idempotency_key(batch, sent.rejected.len());
            key.extend(is_divided.then(|| format!("-{middle}-{}", lines.len())));
            let Some(response) = self.send_with_retries(|| self.send_once(items, &key)).await
            else {
                return Err(SendError::Stopped);
            };
            match response {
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
                    let faults = item_errors(&error).into_iter().flatten();
                    let mut rejected: Vec<_> =
                        faults.filter_map(|(at, reason)| Some((*lines.get(at)?, reason))).collect();
                    // A 413 response does not identify an item, but a batch of one item leaves no
                    // doubt.
                    if let (true, Some(413), [line]) =
                        (rejected.is_empty(), error.status(), &lines[..])
                    {
                        rejected.push((*line, error.to_string()));
                    }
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
            Err(SendError::Server(error, lines))
                if may_skip && matches!(error.status(), Some(400 | 413)) =>
            {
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
        let failed = |error| SendError::Server(error, batch.lines.clone());
        let (AppendRequest { key, kind, arrays, .. }, mut options) =
            (request, request.options.clone());
        let target = AppendTarget { client: &self.client, key, kind: *kind, has_written };

        for (call, elements) in (first_call..).zip(arrays) {
            options.idempotency =
                Some(parse_key(&self.idempotency_key(batch, call)).map_err(failed)?);
            let append = || target.append(elements, &options);
            match self.send_with_retries(append).await.ok_or(SendError::Stopped)? {
                Err(error) if !is_idempotency_mismatch(&error) => return Err(failed(error)),
                _ => options.replace = false,
            }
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
        let (mut backoff, mut uncertain) = (Backoff::default(), None);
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
                return Some(Err(uncertain.filter(|_| error.is_retryable()).unwrap_or(error)));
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
        let request = self
            .applied_revision()
            .map(Revision)
            .map_or(ItemsRequest::Batch(&key), ItemsRequest::Restore);
        let revision = send_items(&self.client, items, request).await?;
        if let (Some(applied_revision), Some(revision)) = (&self.applied_revision, revision) {
            applied_revision.store(revision.0, Ordering::Release);
        }
        Ok(())
    }
}

fn parse_key(key: &str) -> Result<IdempotencyKey, ClientError> {
    IdempotencyKey::new(key).map_err(|error| ClientError::BadAnswer(error.to_string()))
}

/// Returns the items and their line numbers, except for the lines that match `is_excluded`.
fn without_lines(
    items: &EncodedItems,
    lines: &[u64],
    is_excluded: impl Fn(u64) -> bool,
) -> (Cow<'static, EncodedItems>, Vec<u64>) {
    let is_kept: Vec<bool> = lines.iter().map(|line| !is_excluded(*line)).collect();
    let kept = lines
        .iter()
        .zip(&is_kept)
        .filter(|(_, is_kept)| **is_kept)
        .map(|(line, _)| *line)
        .collect();
    (Cow::Owned(items.filter(|at| is_kept.get(at).copied().unwrap_or(true))), kept)
}

/// Returns the index and error message of each rejected item, or `None` if the error is not only
/// about individual items.
fn item_errors(error: &ClientError) -> Option<Vec<(usize, String)>> {
    let ClientError::Refused { problem } = error else { return None };
    let item_errors: Option<Vec<_>> = problem
        .errors
        .iter()
        .map(|item_error| {
            Some((item_index(item_error.pointer.as_deref()?)?, item_error.detail.clone()))
        })
        .collect();
    item_errors.filter(|item_errors| !item_errors.is_empty())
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
        let (first, count) = (lines.first().copied().unwrap_or(batch.totals.lines), lines.len());
        let outcome = match error.outcome() {
            WriteOutcome::NotApplied => "and was not stored",
            WriteOutcome::Unknown => "and may or may not have been stored",
        };
        let explained = frontend.describe(&error);
        let request = match &batch.append {
            Some(append) => format!("the append to the collection {:?}", append.key),
            None => format!("the batch of {count} items starting"),
        };

        let text = format!("{request} at {} {first} failed {outcome}: {explained:#}", batch.unit);
        ImportBatchError { error, text }.into()
    }
}

/// Adds the key to the reason for rejecting an item, because a user cannot find an item of a Redis
/// server or a dump by its number.
pub(super) fn with_key(reason: &str, batch: &ImportBatch, line: u64) -> String {
    let key = || {
        if let Some(append) = &batch.append {
            return Some(append.key.as_str().to_owned());
        }
        let item = batch.items.get(batch.lines.binary_search(&line).ok()?)?;
        serde_json::from_str::<String>(RawFields::parse(str::from_utf8(item).ok()?)?.get("key")?)
            .ok()
    };
    match key().filter(|_| batch.unit == "item") {
        Some(key) => format!("{reason} (key {})", display_key(key.as_bytes())),
        None => reason.to_owned(),
    }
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
