//! Sends the appends of an import that follows Redis. The first append of a collection has the reader's
//! condition, and each later one requires the revision of the one before it.

use std::sync::atomic::AtomicBool;

use kvstore_client::{AppendResponse, ClientError};
use kvstore_types::Condition;
use serde_json::value::RawValue;

use super::{
    append::EVICTED,
    error::SendError,
    receipts::{Receipts, WriteFailure},
    rejection::CONTENT_TOO_LARGE,
    retrying::{Delivery, RetryingSender, SendResult, parse_key},
};
use crate::{
    cache_prefixes::read_cache,
    fitting::AppendTarget,
    import::{
        batch::ImportBatch,
        record::{append::AppendRequest, field_ttls::FieldTtls},
    },
};

pub(super) async fn send_conditional_append(
    sender: &RetryingSender,
    receipts: &Receipts,
    batch: &ImportBatch,
    request: &AppendRequest,
) -> Result<SendResult, SendError> {
    let mut receipt = receipts.get(&request.key);
    let (None, [elements]) = (&receipt.failure, request.arrays.as_slice()) else {
        return Ok(SendResult::default());
    };

    let append = ConditionalAppend { sender, batch, request, elements };
    let condition = receipt.revision.map(Condition::Revision).or(request.options.condition);
    let mut result = append.send(0, condition).await;

    // The server rewrites a hash to delete its expired fields, which may happen between any two
    // appends. The reader then compares the fields, to rule out another program.
    let continues = !request.options.replace;
    if continues && request.field_ttls == FieldTtls::Present && has_failed_condition(&result) {
        receipt.was_interleaved = true;
        result = append.send(1, Some(Condition::Present)).await;
    }

    match result {
        Ok(response) => receipt.revision = response.revision,
        Err(SendError::Server(ClientError::ConditionFailed { .. }, _)) => {
            // Another attempt would be evicted too.
            receipt.failure = Some(if continues && append.is_in_cache().await? {
                WriteFailure::Rejected(EVICTED.to_owned())
            } else {
                WriteFailure::ConditionFailed
            });
        }
        Err(SendError::Server(error, _)) if is_about_elements(&error) => {
            receipt.failure = Some(WriteFailure::Rejected(error.to_string()));
        }
        Err(error) => return Err(error),
    }
    receipts.set(request.key.clone(), receipt);
    Ok(SendResult::default())
}

struct ConditionalAppend<'a> {
    sender: &'a RetryingSender,
    batch: &'a ImportBatch,
    request: &'a AppendRequest,
    elements: &'a RawValue,
}

impl ConditionalAppend<'_> {
    async fn send(
        &self,
        request_number: usize,
        condition: Option<Condition>,
    ) -> Result<AppendResponse, SendError> {
        let Self { sender, batch, request, elements } = *self;
        let mut options = request.options.clone();
        options.condition = condition;
        let idempotency = parse_key(&sender.idempotency_key(batch, request_number));
        options.idempotency = Some(idempotency.map_err(|error| self.failure(error))?);

        let target = AppendTarget {
            client: &sender.client,
            key: &request.key,
            kind: request.kind,
            has_written: &AtomicBool::default(),
        };
        self.outcome(sender.send_with_retries(|| target.append(elements, &options)).await)
    }

    async fn is_in_cache(&self) -> Result<bool, SendError> {
        let cache = self.sender.send_with_retries(|| read_cache(&self.sender.client)).await;
        Ok(self.outcome(cache)?.is_some_and(|cache| cache.covers(self.request.key.as_str())))
    }

    fn outcome<T>(&self, delivery: Delivery<T>) -> Result<T, SendError> {
        match delivery {
            Delivery::Applied(Some(response)) => Ok(response),
            Delivery::Applied(None) => {
                Err(self.failure(ClientError::BadAnswer("a new idempotency key is in use".into())))
            }
            Delivery::Failed(error) => Err(self.failure(error)),
            Delivery::Stopped => Err(SendError::Stopped),
        }
    }

    fn failure(&self, error: ClientError) -> SendError {
        SendError::Server(error, self.batch.lines.clone())
    }
}

const fn has_failed_condition<T>(result: &Result<T, SendError>) -> bool {
    matches!(result, Err(SendError::Server(ClientError::ConditionFailed { .. }, _)))
}

/// Returns whether the server has rejected the content of an append, and not the request as such.
fn is_about_elements(error: &ClientError) -> bool {
    let ClientError::Refused { problem } = error else { return false };
    let mut pointers = problem.errors.iter().map(|error| error.pointer.as_deref());
    problem.status == CONTENT_TOO_LARGE || pointers.any(|pointer| pointer == Some("/elements"))
}
