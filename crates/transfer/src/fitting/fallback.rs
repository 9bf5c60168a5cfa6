//! Chooses between JSON and an attachment for one value or element, and recognizes the errors after
//! which a request must be sent in another form.

use kvstore_client::ClientError;

use crate::limits::REQUEST_JSON_BYTES_MAX;

/// Sends one value or element as JSON, or as an attachment if it is too large for that. A request
/// is sent only if its future is awaited.
pub(super) async fn send_either<T>(
    json_bytes: usize,
    as_json: impl Future<Output = Result<T, ClientError>>,
    attached: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    if json_bytes > REQUEST_JSON_BYTES_MAX {
        return attached.await;
    }

    match as_json.await {
        Err(error) if needs_smaller_request(&error) => attached.await,
        result => result,
    }
}

/// Returns whether a request must be sent in halves or as an attachment. An idempotency mismatch
/// means that an earlier attempt has already sent it in such a form.
pub(super) fn needs_smaller_request(error: &ClientError) -> bool {
    is_body_too_large(error) || is_idempotency_mismatch(error)
}

/// Returns whether a request was too large as a whole, so that its halves may succeed.
#[must_use]
pub fn is_body_too_large(error: &ClientError) -> bool {
    let ClientError::Refused { problem } = error else { return false };
    // A request can fit the body limit and still write more than one transaction may.
    let exceeds_transaction =
        problem.errors.iter().any(|error| error.detail.contains("(max_body_bytes)"));
    // A 413 with validation errors is about individual items, which halving would not fix.
    let is_rejected_whole = problem.status == 413 && problem.errors.is_empty();
    is_rejected_whole || exceeds_transaction
}

/// Returns whether another request has already used the idempotency key.
pub(crate) fn is_idempotency_mismatch(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { problem } if problem.kind.ends_with("idempotency-mismatch"))
}
