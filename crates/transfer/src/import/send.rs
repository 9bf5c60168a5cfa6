//! Sends one batch until its outcome is known. Retries while the server is unavailable, and can
//! resend the batch without the items that the server rejected.
//!
//! A *restore* is an import with `--with-metadata`. Its items are sent with the store's last
//! applied revision as a precondition. All other requests are sent with an idempotency key.
//!
//! A batch of items starts as one *part*, and each part is one request. The response determines the
//! next step:
//!
//! - If the part is too large, its halves are sent in order.
//! - If the server rejects some items, it stores none of the part. With `--skip-invalid`, the part
//!   is sent again without those items. A restore first returns them to the caller to be saved.
//!
//! Both steps produce smaller parts, so the process ends. A batch that appends to a collection has
//! no parts and is sent with `send_append`.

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
/// The request number of the first append for a line.
const FIRST_REQUEST_NUMBER: usize = 0;
const BAD_REQUEST: u16 = 400;
const CONTENT_TOO_LARGE: u16 = 413;

/// Sends individual batches, using the client and settings shared by the whole import.
pub(super) struct RetryingSender {
    client: Client,
    outage: OutageTracker,
    on_invalid: OnInvalid,
    /// The prefix of the idempotency keys.
    idempotency_prefix: String,
    /// For a restore, the revision from the last response, which the next request must include. It
    /// is `None` for any other import.
    applied_revision: Option<AtomicU64>,
    /// Cancels any wait between retries.
    pub(super) stop: CancellationToken,
}

/// The result of sending a batch. `rejected` contains the line number and reason of each item that
/// the server rejected. The other items were stored, unless `needs_resend` is set.
#[derive(Debug, Default)]
pub(super) struct SendResult {
    pub(super) rejected: Vec<(u64, String)>,
    /// Set if a restore stopped at the rejected items. The caller must save the rejected lines in
    /// the state and then resend the remaining items.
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
    /// Whether the part results from halving a request that was too large.
    is_divided: bool,
}

/// The server's response to one part of a batch, unless that response stops the import.
enum PartOutcome {
    Stored,
    /// The request was too large as a whole, so its halves may succeed.
    TooLarge,
    /// Nothing was stored because of these items, which may be skipped. Each element has a line
    /// number and a reason.
    Rejected(Vec<(u64, String)>),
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

    const fn is_restore(&self) -> bool {
        self.applied_revision.is_some()
    }

    /// Sends a batch without the items on `skipped_lines`. This takes one request, unless the
    /// server finds the request too large or rejects some of its items.
    pub(super) async fn send(
        &self,
        batch: &ImportBatch,
        skipped_lines: &[u64],
    ) -> Result<SendResult, SendError> {
        // This is a stack, so the part that was pushed last is sent next.
        let mut unsent_parts = vec![BatchPart::whole(batch, skipped_lines)];
        let mut all_rejected = Vec::new();

        while let Some(part) = unsent_parts.pop() {
            // A part is empty if all of its items were rejected, skipped or expired.
            let Some(middle_line) = part.middle_line() else { continue };
            let key = self.part_idempotency_key(batch, &part, middle_line, all_rejected.len());

            match self.send_part(&part, &key).await? {
                PartOutcome::Stored => {}
                PartOutcome::TooLarge => {
                    let (first_half, second_half) = part.split_before(middle_line);
                    unsent_parts.push(second_half);
                    unsent_parts.push(first_half);
                }
                PartOutcome::Rejected(rejected) => {
                    // A resumed restore must repeat its last request exactly, so the rejected
                    // lines must be in the state file before the other lines are sent.
                    if self.is_restore() {
                        return Ok(SendResult { rejected, needs_resend: true });
                    }

                    unsent_parts.push(part.without_rejected(&rejected));
                    all_rejected.extend(rejected);
                }
            }
        }

        Ok(SendResult { rejected: all_rejected, needs_resend: false })
    }

    /// Sends one part with retries, and classifies the response.
    async fn send_part(
        &self,
        part: &BatchPart<'_>,
        idempotency_key: &str,
    ) -> Result<PartOutcome, SendError> {
        let response =
            self.send_with_retries(|| self.send_once(&part.items, idempotency_key)).await;
        let Err(error) = response.ok_or(SendError::Stopped)? else {
            return Ok(PartOutcome::Stored);
        };

        // The part was stored before the import was resumed. Its body differs because entries have
        // expired since then, but the stored entries are correct.
        if is_idempotency_mismatch(&error) {
            return Ok(PartOutcome::Stored);
        }

        let can_be_halved = part.items.len() > 1;
        if can_be_halved && is_body_too_large(&error) {
            return Ok(PartOutcome::TooLarge);
        }

        if self.on_invalid == OnInvalid::Skip {
            let rejected = rejected_lines(&error, &part.lines);
            if !rejected.is_empty() {
                return Ok(PartOutcome::Rejected(rejected));
            }
        }

        Err(SendError::Server(error, part.lines.clone()))
    }

    /// Sends one line of a collection. If the line is rejected and can be skipped, this deletes the
    /// elements of the earlier lines. With `AppendPlan::Omit`, nothing is sent, because the
    /// collection is already being skipped.
    pub(super) async fn send_append(
        &self,
        batch: &ImportBatch,
        request: &AppendRequest,
        plan: AppendPlan,
    ) -> Result<SendResult, SendError> {
        if plan == AppendPlan::Omit {
            return Ok(SendResult::default());
        }

        let has_written = AtomicBool::new(false);
        let result = self.append(batch, request, FIRST_REQUEST_NUMBER, &has_written).await;

        let may_skip = plan == AppendPlan::Skippable && self.on_invalid == OnInvalid::Skip;
        let (error, lines) = match result {
            Ok(()) => return Ok(SendResult::default()),
            Err(SendError::Server(error, lines)) if may_skip && is_invalid(request, &error) => {
                (error, lines)
            }
            Err(failure) => return Err(failure),
        };

        let continues_collection = !request.options.replace;
        let is_partly_stored = continues_collection || has_written.load(Ordering::Relaxed);
        if is_partly_stored {
            self.delete_collection(batch, request).await?;
        }

        // The batch of an append has exactly one line.
        let reason = format!("the whole collection {:?} was skipped: {error}", request.key);
        let rejected = lines.into_iter().zip([reason]).collect();
        Ok(SendResult { rejected, needs_resend: false })
    }

    /// Deletes the collection that a rejected request appends to.
    async fn delete_collection(
        &self,
        batch: &ImportBatch,
        rejected_request: &AppendRequest,
    ) -> Result<(), SendError> {
        let deletion = rejected_request.deletion().map_err(|error| {
            SendError::Server(ClientError::BadAnswer(error.to_string()), batch.lines.clone())
        })?;

        // Each array of the rejected request has a request number. The deletion takes the next
        // number, so that it has a separate idempotency key.
        let request_number = FIRST_REQUEST_NUMBER + rejected_request.arrays.len();
        let has_written = AtomicBool::new(false);
        self.append(batch, &deletion, request_number, &has_written).await
    }

    /// Appends each array of elements with a separate request. Sets `has_written` as soon as the
    /// server has accepted any elements.
    async fn append(
        &self,
        batch: &ImportBatch,
        request: &AppendRequest,
        first_request_number: usize,
        has_written: &AtomicBool,
    ) -> Result<(), SendError> {
        let AppendRequest { key, kind, arrays, .. } = request;
        let mut options = request.options.clone();
        let target = AppendTarget { client: &self.client, key, kind: *kind, has_written };

        for (request_number, elements) in (first_request_number..).zip(arrays) {
            let idempotency_key = parse_key(&self.idempotency_key(batch, request_number))
                .map_err(|error| SendError::Server(error, batch.lines.clone()))?;
            options.idempotency = Some(idempotency_key);

            // A mismatch means that the server has already applied a request with this key.
            let response = self.send_with_retries(|| target.append(elements, &options)).await;
            if let Err(error) = response.ok_or(SendError::Stopped)?
                && !is_idempotency_mismatch(&error)
            {
                return Err(SendError::Server(error, batch.lines.clone()));
            }

            // Only the first request may replace the key. The later ones add to its elements.
            options.replace = false;
        }
        Ok(())
    }

    /// Returns the idempotency key for one part of a batch.
    ///
    /// A request without the rejected items has a different body, so it needs a different key. The
    /// number of items that were rejected so far therefore serves as the request number. The parts
    /// of a divided batch also add their middle line and their length, which tell them apart.
    fn part_idempotency_key(
        &self,
        batch: &ImportBatch,
        part: &BatchPart<'_>,
        middle_line: u64,
        rejected_count: usize,
    ) -> String {
        let mut key = self.idempotency_key(batch, rejected_count);
        if part.is_divided {
            key.push_str(&format!("-{middle_line}-{}", part.lines.len()));
        }
        key
    }

    /// Returns an idempotency key. `request_number` distinguishes the requests for one batch.
    ///
    /// A resumed import derives the same key, so the server does not apply the request twice: the
    /// prefix is saved in the state file, and a batch's offset and hash depend only on the input.
    fn idempotency_key(&self, batch: &ImportBatch, request_number: usize) -> String {
        let hash = batch.range.blake3.get(..HASH_DIGITS).unwrap_or_default();
        format!("{}-{}-{hash}-{request_number}", self.idempotency_prefix, batch.range.from)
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

    /// Sends items without retrying. A restore also records the revision for its next request.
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

impl<'a> BatchPart<'a> {
    /// Returns all items of a batch, except for those on `skipped_lines`.
    fn whole(batch: &'a ImportBatch, skipped_lines: &[u64]) -> Self {
        let items = Cow::Borrowed(&batch.items);
        let whole = Self { items, lines: batch.lines.clone(), is_divided: false };
        if skipped_lines.is_empty() {
            return whole;
        }
        whole.keep_lines(|line| !skipped_lines.contains(&line))
    }

    /// Returns the line number of the middle item, or `None` if the part is empty.
    fn middle_line(&self) -> Option<u64> {
        self.lines.get(self.lines.len() / 2).copied()
    }

    /// Divides the part into two halves. The second half starts with `middle_line`.
    fn split_before(&self, middle_line: u64) -> (Self, Self) {
        let first_half = self.keep_lines(|line| line < middle_line);
        let second_half = self.keep_lines(|line| line >= middle_line);
        (Self { is_divided: true, ..first_half }, Self { is_divided: true, ..second_half })
    }

    fn without_rejected(&self, rejected: &[(u64, String)]) -> Self {
        self.keep_lines(|line| rejected.iter().all(|(rejected_line, _)| *rejected_line != line))
    }

    /// Returns a copy with only the items whose line numbers match `is_kept`.
    fn keep_lines(&self, is_kept: impl Fn(u64) -> bool) -> Self {
        let items =
            self.items.filter(|index| self.lines.get(index).is_none_or(|line| is_kept(*line)));
        let lines = self.lines.iter().copied().filter(|line| is_kept(*line)).collect();
        Self { items: Cow::Owned(items), lines, is_divided: self.is_divided }
    }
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
    /// Converts the error to a message that names the lines of the batch that failed.
    pub(super) fn explain(self, batch: &ImportBatch, frontend: &dyn Frontend) -> anyhow::Error {
        let Self::Server(error, lines) = self else {
            return anyhow!("the import was stopped while the server was unavailable");
        };

        if let (Some(faults), ClientError::Refused { problem }) = (item_errors(&error), &error) {
            let text = format_item_errors(&faults, batch, &lines, problem);
            return ImportBatchError { error, text }.into();
        }

        let first_line = lines.first().copied().unwrap_or(batch.totals.lines);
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

        let text =
            format!("{request} at {} {first_line} failed {outcome}: {explained:#}", batch.unit);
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
