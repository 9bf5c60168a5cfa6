//! Checks that idempotency keys provide exactly-once semantics across a crash. Requests are retried
//! after the restart. Each must be applied at most once, and a replayed response must equal the
//! original one.

use std::collections::HashMap;

use kvstore_client::Client;

use crate::journal::{Journal, JournalOperation, ObservedOutcome};
use crate::value;
use crate::verify::{DurabilityViolation, StoreContents, ViolationKind};
use crate::workload::request::{self, Ack};

/// The maximum number of retried requests per restart.
const MAX_RETRIES: usize = 24;

/// The results of the retries.
#[derive(Debug, Default)]
pub(crate) struct RetryResults {
    pub(crate) violations: Vec<DurabilityViolation>,
    /// The number of retried requests that had been acknowledged before the crash.
    pub(crate) acknowledged: u64,
    /// The number of retried requests that had no response before the crash.
    pub(crate) unknown: u64,
}

/// Retries the newest requests in `ops` that have an idempotency key. The current store `contents`
/// show whether a request without a response was applied. Any retry that takes effect is recorded
/// in `journal`.
pub(crate) async fn retry_requests(
    client: &Client,
    journal: &Journal,
    ops: &[JournalOperation],
    contents: &StoreContents,
) -> anyhow::Result<RetryResults> {
    let visible: HashMap<u64, u64> = contents
        .values()
        .filter_map(|entry| Some((value::author(&entry.value)?.0, entry.revision)))
        .collect();
    let mut results = RetryResults::default();
    let retryable = ops.iter().rev().filter(|op| {
        op.idempotency_key.is_some() && !matches!(op.outcome, ObservedOutcome::NotApplied)
    });
    for op in retryable.take(MAX_RETRIES) {
        let handle =
            journal.begin(Some(op.id), op.writes.clone(), None, op.idempotency_key.clone());
        let ack = request::send(client, op).await?;
        let original = OriginalOutcome::of(op, visible.get(&op.id).copied());
        match original {
            OriginalOutcome::Acknowledged(_) => results.acknowledged += 1,
            OriginalOutcome::Visible(_) | OriginalOutcome::NotVisible => results.unknown += 1,
        }
        if ack.replayed {
            // The original request took effect and is already in the journal, so the retry must
            // have no effect.
            journal.not_applied(handle);
        } else {
            journal.applied(handle, Some(ack.revision));
        }
        if let Some(detail) = check_retry(original, &ack) {
            let key = op.writes.first().map(|write| write.key.clone()).unwrap_or_default();
            results.violations.push(DurabilityViolation {
                kind: ViolationKind::AppliedTwice,
                key,
                detail: format!("operation {}: {detail}", op.id),
            });
        }
    }
    Ok(results)
}

/// The outcome of the original request.
#[derive(Debug, Clone, Copy)]
enum OriginalOutcome {
    Acknowledged(u64),
    /// There was no response, but the store contains the request's value.
    Visible(u64),
    /// There was no response, and the store does not contain the request's value. The value may
    /// have been overwritten.
    NotVisible,
}

impl OriginalOutcome {
    fn of(op: &JournalOperation, visible: Option<u64>) -> OriginalOutcome {
        match (op.outcome, visible) {
            (ObservedOutcome::Applied { revision: Some(revision), .. }, _) => {
                OriginalOutcome::Acknowledged(revision)
            }
            (_, Some(revision)) => OriginalOutcome::Visible(revision),
            (_, None) => OriginalOutcome::NotVisible,
        }
    }
}

fn check_retry(original: OriginalOutcome, ack: &Ack) -> Option<String> {
    let retry_revision = ack.revision;
    match original {
        OriginalOutcome::NotVisible => None,
        OriginalOutcome::Acknowledged(revision) | OriginalOutcome::Visible(revision)
            if !ack.replayed =>
        {
            Some(format!(
                "applied as revision {revision}, and its retry was applied again as revision \
                 {retry_revision}"
            ))
        }
        OriginalOutcome::Acknowledged(revision) | OriginalOutcome::Visible(revision)
            if retry_revision != revision =>
        {
            Some(format!(
                "applied as revision {revision}, but its retry returned revision {retry_revision}"
            ))
        }
        OriginalOutcome::Acknowledged(_) | OriginalOutcome::Visible(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_application_is_detected() {
        let replayed = |revision| Ack { revision, created_or_deleted: true, replayed: true };
        let fresh = |revision| Ack { revision, created_or_deleted: false, replayed: false };
        for original in [OriginalOutcome::Acknowledged(7), OriginalOutcome::Visible(7)] {
            assert_eq!(check_retry(original, &replayed(7)), None);
            assert!(check_retry(original, &fresh(8)).is_some(), "{original:?} applied again");
            assert!(
                check_retry(original, &replayed(8)).is_some(),
                "{original:?} with a different response"
            );
        }
        assert_eq!(check_retry(OriginalOutcome::NotVisible, &replayed(7)), None);
        assert_eq!(check_retry(OriginalOutcome::NotVisible, &fresh(8)), None);
    }
}
