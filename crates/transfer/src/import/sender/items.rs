//! Sends a batch of ordinary items. The batch starts as one *part*, and each part is one request:
//!
//! - If the part is too large, its halves are sent in order.
//! - If the server rejects some items, it stores none of the part. With `--skip-invalid`, the part
//!   is sent again without those items. A restore (`--with-metadata`) first returns them to the
//!   caller to be saved. Conditional items are always sent again without them, and get receipts.

use std::borrow::Cow;

use kvstore_client::{ClientError, EncodedItems};

use super::{
    error::SendError,
    receipts::{Receipt, Receipts, WriteFailure},
    rejection::{RejectedLine, rejected_lines},
    retrying::{Delivery, RetryingSender, SendResult},
};
use crate::{
    fitting::is_body_too_large,
    import::batch::{ImportBatch, OnInvalid},
};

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
    /// Nothing was stored because of these items, which may be skipped.
    Rejected(Vec<RejectedLine>),
}

/// Sends a batch without the items on `skipped_lines`. This takes one request, unless the
/// server finds the request too large or rejects some of its items.
pub(super) async fn send_batch(
    sender: &RetryingSender,
    batch: &ImportBatch,
    skipped_lines: &[u64],
) -> Result<SendResult, SendError> {
    // This is a stack, so the part that was pushed last is sent next.
    let mut unsent_parts = vec![BatchPart::whole(batch, skipped_lines)];
    let mut all_rejected = Vec::new();

    while let Some(part) = unsent_parts.pop() {
        // A part is empty if all of its items were rejected, skipped or expired.
        let Some(middle_line) = part.middle_line() else { continue };
        let key = part_idempotency_key(sender, batch, &part, middle_line, all_rejected.len());

        match send_part(sender, &part, &key).await? {
            PartOutcome::Stored => {}
            PartOutcome::TooLarge => {
                let (first_half, second_half) = part.split_before(middle_line);
                unsent_parts.push(second_half);
                unsent_parts.push(first_half);
            }
            PartOutcome::Rejected(rejected) => {
                // A resumed restore must repeat its last request exactly, so the rejected
                // lines must be in the state file before the other lines are sent.
                if sender.is_restore() {
                    return Ok(SendResult { rejected, needs_resend: true });
                }

                unsent_parts.push(part.without_rejected(&rejected));
                all_rejected.extend(rejected);
            }
        }
    }

    if sender.receipts.is_some() {
        return Ok(SendResult::default());
    }
    Ok(SendResult { rejected: all_rejected, needs_resend: false })
}

/// Returns the idempotency key for one part of a batch.
///
/// A request without the rejected items has a different body, so it needs a different key. The
/// number of items that were rejected so far therefore serves as the request number. The parts
/// of a divided batch also add their middle line and their length, which tell them apart.
fn part_idempotency_key(
    sender: &RetryingSender,
    batch: &ImportBatch,
    part: &BatchPart<'_>,
    middle_line: u64,
    rejected_count: usize,
) -> String {
    let mut key = sender.idempotency_key(batch, rejected_count);
    if part.is_divided {
        key.push_str(&format!("-{middle_line}-{}", part.lines.len()));
    }
    key
}

/// Sends one part with retries, and classifies the response.
async fn send_part(
    sender: &RetryingSender,
    part: &BatchPart<'_>,
    idempotency_key: &str,
) -> Result<PartOutcome, SendError> {
    let delivery =
        sender.send_with_retries(|| sender.send_items_once(&part.items, idempotency_key)).await;
    let error = match delivery {
        Delivery::Applied(revision) => {
            if let Some(receipts) = &sender.receipts {
                let receipt = Receipt { revision: revision.flatten(), ..Receipt::default() };
                part.record(receipts, 0..part.items.len(), &receipt)?;
            }
            return Ok(PartOutcome::Stored);
        }
        Delivery::Stopped => return Err(SendError::Stopped),
        Delivery::Failed(error) => error,
    };

    let can_be_halved = part.items.len() > 1;
    if can_be_halved && is_body_too_large(&error) {
        return Ok(PartOutcome::TooLarge);
    }

    let rejected = rejected_lines(&error, &part.lines);
    let may_skip = sender.on_invalid == OnInvalid::Skip || sender.receipts.is_some();
    if rejected.is_empty() || !may_skip {
        return Err(SendError::Server(error, part.lines.clone()));
    }

    if let Some(receipts) = &sender.receipts {
        for RejectedLine { line, reason } in &rejected {
            let failure = match error {
                ClientError::ConditionFailed { .. } => WriteFailure::ConditionFailed,
                _ => WriteFailure::Rejected(reason.clone()),
            };
            let receipt = Receipt { failure: Some(failure), ..Receipt::default() };
            part.record(receipts, part.lines.iter().position(|other| other == line), &receipt)?;
        }
    }
    Ok(PartOutcome::Rejected(rejected))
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

    fn record(
        &self,
        receipts: &Receipts,
        indexes: impl IntoIterator<Item = usize>,
        receipt: &Receipt,
    ) -> Result<(), SendError> {
        let result = receipts.set_items(&self.items, indexes, receipt);
        result.map_err(|error| SendError::Server(error, self.lines.clone()))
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

    fn without_rejected(&self, rejected: &[RejectedLine]) -> Self {
        self.keep_lines(|line| rejected.iter().all(|rejection| rejection.line != line))
    }

    /// Returns a copy with only the items whose line numbers match `is_kept`.
    fn keep_lines(&self, is_kept: impl Fn(u64) -> bool) -> Self {
        let items =
            self.items.filter(|index| self.lines.get(index).is_none_or(|line| is_kept(*line)));
        let lines = self.lines.iter().copied().filter(|line| is_kept(*line)).collect();
        Self { items: Cow::Owned(items), lines, is_divided: self.is_divided }
    }
}
