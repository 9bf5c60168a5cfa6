//! Sends a batch that consists of one library of Redis functions.
//!
//! If the server rejects the library, the import reports it as skipped and continues. A dump file
//! starts with its libraries, so one that needs a permission or an upgrade would otherwise keep all
//! keys from being imported.

use kvstore_client::ClientError;

use super::{
    batch::ImportBatch,
    rejection::RejectedLine,
    send::{Delivery, RetryingSender, SendResult},
    send_error::SendError,
};
use crate::stored_libraries::store_library;

/// A message shows at most this many characters of a library's first line.
const HEADER_CHARS_MAX: usize = 80;

pub(super) async fn send_library(
    sender: &RetryingSender,
    batch: &ImportBatch,
    code: &str,
) -> Result<SendResult, SendError> {
    let error = match sender.send_with_retries(|| store_library(&sender.client, code)).await {
        Delivery::Applied => return Ok(SendResult::default()),
        Delivery::Stopped => return Err(SendError::Stopped),
        Delivery::Failed(error) => error,
    };

    let is_rejected = matches!(error, ClientError::Refused { .. }) && !error.is_retryable();
    if !is_rejected {
        return Err(SendError::Server(error, batch.lines.clone()));
    }

    let reason = format!("{} was skipped: {error}", describe_library(code));
    let rejected = batch.lines.iter().map(|&line| RejectedLine { line, reason: reason.clone() });
    Ok(SendResult { rejected: rejected.collect(), needs_resend: false })
}

/// Names a library by its first line.
pub(super) fn describe_library(code: &str) -> String {
    let header = code.lines().next().unwrap_or_default();
    let header: String = header.chars().take(HEADER_CHARS_MAX).collect();
    format!("the function library {header:?}")
}
