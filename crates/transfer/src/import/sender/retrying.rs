//! Sends one request of an import until its outcome is known, and retries while the server is
//! unavailable.
//!
//! A *restore* is an import with `--with-metadata`. Its items are sent with the store's last
//! applied revision as a precondition. All other requests are sent with an idempotency key.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use kvstore_client::{Backoff, Client, ClientError, EncodedItems, WriteOutcome};
use kvstore_types::{IdempotencyKey, Revision};
use tokio_util::sync::CancellationToken;

use crate::{
    fitting::{ItemsRequest, is_idempotency_mismatch, send_items},
    import::{
        batch::{ImportBatch, OnInvalid},
        sender::{receipts::Receipts, rejection::RejectedLine},
    },
    retry::OutageTracker,
};

/// The number of hex digits of a batch's hash that are included in its idempotency key.
const HASH_DIGITS: usize = 16;

/// Sends individual batches, using the client and settings shared by the whole import.
pub(super) struct RetryingSender {
    pub(super) client: Client,
    outage: OutageTracker,
    pub(super) on_invalid: OnInvalid,
    /// The prefix of the idempotency keys.
    idempotency_prefix: String,
    /// For a restore, the revision from the last response, which the next request must include. It
    /// is `None` for any other import.
    applied_revision: Option<AtomicU64>,
    /// Set if the writes are conditional.
    pub(super) receipts: Option<Arc<Receipts>>,
    /// Cancels any wait between retries.
    pub(super) stop: CancellationToken,
}

/// The result of sending a batch. The items that the server did not reject were stored,
/// unless `needs_resend` is set.
#[derive(Default)]
pub(super) struct SendResult {
    pub(super) rejected: Vec<RejectedLine>,
    /// Set if a restore stopped at the rejected items. The caller must save the rejected lines in
    /// the state and then resend the remaining items.
    pub(super) needs_resend: bool,
}

/// The outcome of a request after all retries.
pub(super) enum Delivery<T> {
    /// The response is missing if an interrupted import has applied the request.
    Applied(Option<T>),
    Failed(ClientError),
    /// The import was stopped while it was waiting to retry.
    Stopped,
}

impl RetryingSender {
    pub(super) fn new(
        client: Client,
        outage: OutageTracker,
        on_invalid: OnInvalid,
        idempotency_prefix: String,
        applied_revision: Option<u64>,
        receipts: Option<Arc<Receipts>>,
    ) -> Self {
        Self {
            client,
            outage,
            on_invalid,
            idempotency_prefix,
            applied_revision: applied_revision.map(AtomicU64::new),
            receipts,
            stop: CancellationToken::new(),
        }
    }

    /// For a restore with metadata, returns the revision that the next request must include.
    pub(super) fn applied_revision(&self) -> Option<u64> {
        self.applied_revision
            .as_ref()
            .map(|applied_revision| applied_revision.load(Ordering::Acquire))
    }

    pub(super) const fn is_restore(&self) -> bool {
        self.applied_revision.is_some()
    }

    /// Returns an idempotency key. `request_number` distinguishes the requests for one batch.
    ///
    /// A resumed import derives the same key, so the server does not apply the request twice: the
    /// prefix is saved in the state file, and a batch's offset and hash depend only on the input.
    pub(super) fn idempotency_key(&self, batch: &ImportBatch, request_number: usize) -> String {
        let hash = batch.range.blake3.get(..HASH_DIGITS).unwrap_or_default();
        format!("{}-{}-{hash}-{request_number}", self.idempotency_prefix, batch.range.from)
    }

    /// Sends a request, and retries it while the server is unavailable.
    pub(super) async fn send_with_retries<T, F>(&self, send: impl Fn() -> F) -> Delivery<T>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let mut backoff = Backoff::default();
        let mut unknown_outcome_error = None;

        loop {
            let error = match send().await {
                Ok(response) => {
                    self.outage.record_success();
                    return Delivery::Applied(Some(response));
                }
                Err(error) => error,
            };

            let Some(wait) = self.outage.retry_delay(&error, &mut backoff) else {
                return Delivery::after_last_attempt(error, unknown_outcome_error);
            };
            if error.outcome() == WriteOutcome::Unknown {
                unknown_outcome_error = Some(error);
            }

            tokio::select! {
                () = self.stop.cancelled() => return Delivery::Stopped,
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    /// Sends items without retrying. A restore also records the revision for its next request.
    pub(super) async fn send_items_once(
        &self,
        items: &EncodedItems,
        key: &str,
    ) -> Result<Option<Revision>, ClientError> {
        let key = parse_key(key)?;
        let request = match self.applied_revision() {
            Some(revision) => ItemsRequest::Restore(Revision(revision)),
            None => ItemsRequest::Batch(&key),
        };

        let revision = send_items(&self.client, items, request).await?;
        if let Some(applied_revision) = &self.applied_revision
            && let Some(revision) = revision
        {
            applied_revision.store(revision.0, Ordering::Release);
        }
        Ok(revision)
    }
}

impl<T> Delivery<T> {
    fn after_last_attempt(
        last_error: ClientError,
        unknown_outcome_error: Option<ClientError>,
    ) -> Self {
        // An earlier attempt may have been applied even though the last one was not.
        let error = match unknown_outcome_error {
            Some(earlier_error) if last_error.is_retryable() => earlier_error,
            _ => last_error,
        };

        // A mismatch means that the request was applied before the import was resumed. Its body
        // differs because entries have expired since then, but the stored entries are correct.
        if is_idempotency_mismatch(&error) { Self::Applied(None) } else { Self::Failed(error) }
    }
}

pub(super) fn parse_key(key: &str) -> Result<IdempotencyKey, ClientError> {
    IdempotencyKey::new(key).map_err(|error| ClientError::BadAnswer(error.to_string()))
}
