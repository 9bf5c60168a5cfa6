//! Errors of the service tier.

use kvstore_storage::{Reason, RejectionClass, StoreError};

use crate::{PendingRejection, Permission};

/// An operation was refused or failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ServiceError {
    /// A value is over the limit; `item` is its position in a batch.
    #[error("the value has {bytes} bytes; the limit is {limit} (max_value_bytes)")]
    ValueTooLarge {
        bytes: usize,
        limit: usize,
        /// Its position in a batch.
        item: Option<usize>,
    },
    /// A read names too many keys.
    #[error("the read names {keys} keys; the limit is {}", kvstore_types::limits::READ_KEYS_MAX)]
    TooManyKeys { keys: usize },
    /// The idempotency key was used before with another payload.
    #[error(
        "this idempotency key was used before with another payload; send a new key with a new request"
    )]
    IdempotencyMismatch,
    /// The caller's rights have ended since the request began.
    #[error("the token was revoked, or has expired")]
    TokenRevoked,
    /// The caller does not have the right, or not over these keys.
    #[error("the right {} is missing{}{keys}", permission.name(), if keys.is_empty() { "" } else { " for " })]
    Forbidden {
        permission: Permission,
        /// Which keys, and the prefixes that are allowed; empty where it is about none.
        keys: Box<str>,
    },
    /// The tokens can't be changed so.
    #[error("{0}")]
    TokenConflict(&'static str),
    /// The request is valid, and can't be served now; or the outcome of its write is unknown.
    #[error(transparent)]
    Rejected(PendingRejection),
    /// As many as can be are under way.
    #[error("too many backups are under way already; wait for the end of one, or end its client")]
    TooManyBackups,
    /// Any other error of the store.
    #[error(transparent)]
    Store(StoreError),
}

impl From<StoreError> for ServiceError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Rejected(rejection) | StoreError::Unknown(rejection) => {
                Self::Rejected(PendingRejection(rejection))
            }
            error => Self::Store(error),
        }
    }
}

impl From<Reason> for ServiceError {
    fn from(reason: Reason) -> Self {
        StoreError::from(reason).into()
    }
}

impl ServiceError {
    /// Whether the same request may succeed later and repeating it is safe.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::Rejected(rejection) if rejection.0.is_retryable())
    }

    /// The reason, if the request was rejected.
    pub(crate) const fn reason(&self) -> Option<Reason> {
        if let Self::Rejected(rejection) = self { Some(rejection.0.reason) } else { None }
    }

    /// Whether nothing was applied, and a part of the request may succeed by itself: a smaller one, or a delete on a full disk.
    #[must_use]
    pub fn may_succeed_in_parts(&self) -> bool {
        matches!(self, Self::Rejected(PendingRejection(rejection)) if rejection.class != RejectionClass::OutcomeUnknown
            && (rejection.class == RejectionClass::NoSpace || matches!(rejection.reason, Reason::MemoryFull | Reason::LeaderOutdated)))
    }

    /// Whether the values of a read are more than one snapshot holds.
    #[must_use]
    pub const fn is_too_large_to_read(&self) -> bool {
        matches!(self, Self::Store(StoreError::TooLarge { .. }))
    }

    /// A store answered a write with an outcome that the write can't have.
    pub(crate) fn unexpected_outcome() -> Self {
        Reason::StoreFailed
            .outcome_unknown("the store answered with an outcome of another kind of write")
            .into()
    }
}
