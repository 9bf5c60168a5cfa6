//! Sends a batch that consists of libraries of Redis functions.
//!
//! If the server rejects a library, the import reports it as skipped and continues. A dump file
//! starts with its libraries, so one that needs a permission or an upgrade would otherwise keep all
//! keys from being imported.

use std::sync::OnceLock;

use super::{
    error::SendError,
    rejection::RejectedLine,
    retrying::{Delivery, RetryingSender, SendResult},
};
use crate::{import::batch::ImportBatch, stored_libraries::store_libraries};

/// A message shows at most this many characters of a library's first line.
const HEADER_CHARS_MAX: usize = 80;

pub(super) async fn send_libraries(
    sender: &RetryingSender,
    batch: &ImportBatch,
) -> Result<SendResult, SendError> {
    let codes: Vec<&str> = batch.libraries.iter().map(String::as_str).collect();

    // Only the last attempt can succeed, so this is set at most once.
    let rejections = OnceLock::new();
    let delivery = sender.send_with_retries(|| async {
        store_libraries(&sender.client, &codes).await.map(|rejected| rejections.set(rejected))
    });
    match delivery.await {
        Delivery::Applied => {}
        Delivery::Stopped => return Err(SendError::Stopped),
        Delivery::Failed(error) => return Err(SendError::Server(error, batch.lines.clone())),
    }

    let mut rejected = Vec::new();
    for (index, error) in rejections.into_inner().unwrap_or_default() {
        if let (Some(code), Some(&line)) = (codes.get(index), batch.lines.get(index)) {
            let reason = format!("{} was skipped: {error}", describe_library(code));
            rejected.push(RejectedLine { line, reason });
        }
    }
    Ok(SendResult { rejected, needs_resend: false })
}

/// Names a library by its first line.
pub(crate) fn describe_library(code: &str) -> String {
    let header = code.lines().next().unwrap_or_default();
    let header: String = header.chars().take(HEADER_CHARS_MAX).collect();
    format!("the function library {header:?}")
}
