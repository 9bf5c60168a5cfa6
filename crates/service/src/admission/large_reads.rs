//! Tells a read that can never fit into memory from one that must only wait for other requests.

use kvstore_storage::{RejectionReason, StoreError};
use kvstore_structures::{ServiceError, ViewSource};
use kvstore_types::{Consistency, Key, Projection};

/// The size of the largest chunk in which a value is sent.
const SENT_CHUNK_BYTES_MAX: u64 = 64 << 10;

/// Replaces "out of memory" with a permanent error if the values of these keys would not fit
/// even on an idle server.
pub(crate) async fn classify_read_error(
    source: &ViewSource,
    error: ServiceError,
    keys: &[Key],
) -> ServiceError {
    if keys.len() < 2 || error.reason() != Some(RejectionReason::MemoryFull) {
        return error;
    }

    // Reads may use three quarters of the budget. Compare against only five eighths, because
    // each value needs some memory in addition to the bytes that are counted below.
    let limit = source.budget.limit() / 8 * 5;
    let mut total = 0;
    let mut largest = 0;
    for key in keys {
        let Ok(entry) = source.store.read(key, Projection::Header, Consistency::Stale).await else {
            break;
        };
        let length = entry.map_or(0, |entry| entry.header.value_len);

        // A value exists twice while it is being read, and one chunk of up to 64 KiB exists
        // twice while it is being sent.
        total += length + length.min(SENT_CHUNK_BYTES_MAX);
        largest = length.max(largest);
        if total + largest > limit {
            return StoreError::TooLarge { limit }.into();
        }
    }
    error
}
