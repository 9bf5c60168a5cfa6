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
use crate::{
    import::{batch::ImportBatch, record::display::describe_library},
    stored_libraries::store_libraries,
};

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
        Delivery::Applied(_) => {}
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
