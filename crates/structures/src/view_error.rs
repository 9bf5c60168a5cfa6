//! The errors that a transaction gets from its view.

use kvstore_storage::{RejectionReason, TimeLimits};
use kvstore_types::limits::{
    HASH_CONVERTED_FIELDS_MAX, TRANSACTION_ITEMS_MAX, TRANSACTION_KEYS_MAX,
};

use crate::{ServiceError, limits::MESSAGES_MAX};

/// The reason why an access to a view failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ViewError {
    /// The commit would have too many entries.
    #[error(
        "a transaction can use at most {TRANSACTION_KEYS_MAX} keys, change at most \
         {TRANSACTION_ITEMS_MAX} keys, members and pages of collections, and publish at most \
         {MESSAGES_MAX} messages"
    )]
    TooManyKeys,
    /// The commit would exceed the maximum request size.
    #[error("a transaction can write at most {0} bytes (max_body_bytes)")]
    TooManyBytes(usize),
    /// The transaction spent too much time on the parts of collections.
    #[error("the command ran for too long and was rolled back (the limit is {} seconds, or 60 for a \
         listing)", TimeLimits::PRODUCTION.transaction.as_secs())]
    TimedOut,
    /// Only ends the closure. The view has recorded the reason, and the closure's result is
    /// discarded even if it ignores this error.
    #[error("the transaction was interrupted")]
    Interrupted,
    /// The key does not hold the expected kind of collection.
    #[error("the key holds a different type of value")]
    WrongType,
    /// Only a collection has field TTLs, and it can only store strings.
    #[error(
        "this hash has JSON values that are not plain strings, so its fields cannot get a TTL; \
         overwrite those values with HSET first"
    )]
    TtlOnJsonValues,
    /// The document has too many fields for one transaction to make it a collection.
    #[error(
        "this hash is stored as one JSON object with more than {HASH_CONVERTED_FIELDS_MAX} fields, so \
         they cannot get a TTL; split the hash"
    )]
    TtlOnLongDocument,
    /// A permission is missing, a limit was reached, or the store failed.
    #[error(transparent)]
    Service(#[from] ServiceError),
}

/// Converts the error of a transaction that the service runs on a collection.
impl From<ViewError> for ServiceError {
    fn from(error: ViewError) -> Self {
        match error {
            ViewError::Service(error) => error,
            ViewError::TimedOut => RejectionReason::ReadTimeout.into(),
            error => Self::InvalidCollection { reason: error.to_string(), item: None },
        }
    }
}
