//! Defines `ServiceError`, which this crate shares with the service above it.

use kvstore_storage::{RejectionClass, RejectionReason, StoreError};

use crate::{PendingRejection, Permission};

/// The reason why an operation was rejected or failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ServiceError {
    /// A value exceeds the size limit.
    #[error("the value has {bytes} bytes; the limit is {limit} (max_value_bytes)")]
    ValueTooLarge {
        bytes: usize,
        limit: usize,
        /// The value's index, if it is part of a batch.
        item: Option<usize>,
    },
    /// A value has the media type of a collection but cannot be stored as one.
    #[error("the value is not a valid collection: {reason}")]
    InvalidCollection {
        reason: String,
        /// The value's index, if it is part of a batch.
        item: Option<usize>,
    },
    /// The result of a patch could only be stored as a JSON document, which has no field TTLs.
    #[error(
        "the patch would remove the TTLs of a hash's fields; only set strings without NUL or remove \
         fields, and change at most a few thousand fields at a time"
    )]
    PatchDropsFieldTtls,
    /// An absolute expiry time has passed only because the store clock is ahead.
    #[error(
        "the expiry time has already passed on the store clock, which is {ahead_seconds} seconds \
         ahead of the system clock; use a relative TTL until the clocks agree"
    )]
    ExpiryPassed {
        ahead_seconds: i64,
        /// The value's index, if it is part of a batch.
        item: Option<usize>,
    },
    /// A read requests too many keys.
    #[error(
        "the request contains {keys} keys; the limit is {}",
        kvstore_types::limits::READ_KEYS_MAX
    )]
    TooManyKeys { keys: usize },
    /// The idempotency key was already used with a different payload.
    #[error(
        "this idempotency key was already used with a different payload; use a new key for each \
         new request"
    )]
    IdempotencyMismatch,
    /// The caller's token was revoked or expired after the request started.
    #[error("the token has been revoked or has expired")]
    TokenRevoked,
    /// The caller lacks a permission, either entirely or for the requested keys.
    #[error("the token lacks the {} permission{}{keys}", permission.name(), if keys.is_empty() { "" } else { " for " })]
    Forbidden {
        permission: Permission,
        /// Describes the requested keys and the allowed prefixes. It is empty if the check did not
        /// involve keys.
        keys: Box<str>,
    },
    /// The requested token change is not possible.
    #[error("{0}")]
    TokenConflict(&'static str),
    /// The request is valid but cannot be served now, or the outcome of its write is unknown. The
    /// rejection is *pending* until `report` counts and logs it.
    #[error(transparent)]
    Rejected(PendingRejection),
    /// The maximum number of backups is in progress.
    #[error("too many backups are in progress; wait for one to finish or stop its client")]
    TooManyBackups,
    /// Any other store error.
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

impl From<RejectionReason> for ServiceError {
    fn from(reason: RejectionReason) -> Self {
        StoreError::from(reason).into()
    }
}

impl ServiceError {
    /// Returns whether it is safe to retry the request and a retry may succeed.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::Rejected(rejection) if rejection.0.is_retryable())
    }

    /// Returns whether a write that failed with this error may have been applied.
    #[must_use]
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, Self::Rejected(rejection) if rejection.0.class == RejectionClass::OutcomeUnknown)
    }

    /// Returns whether nothing was applied because the store is unavailable, rather than busy.
    #[must_use]
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Self::Rejected(rejection) if rejection.0.class == RejectionClass::Unavailable)
    }

    /// Returns the reason code if the request was rejected.
    #[must_use]
    pub const fn reason(&self) -> Option<RejectionReason> {
        if let Self::Rejected(rejection) = self { Some(rejection.0.reason) } else { None }
    }

    /// Returns whether nothing was applied and part of the request might succeed separately, such
    /// as a smaller write, or a delete on a full disk.
    #[must_use]
    pub const fn may_succeed_in_parts(&self) -> bool {
        let Self::Rejected(PendingRejection(rejection)) = self else { return false };
        if matches!(rejection.class, RejectionClass::OutcomeUnknown) {
            return false;
        }

        let is_disk_full = matches!(rejection.class, RejectionClass::NoSpace);
        // `LeaderOutdated` means that the leader's version does not support one kind of write, so
        // other writes may succeed. `is_partial` means that only one shard of the store has failed.
        let depends_on_contents = matches!(
            rejection.reason,
            RejectionReason::MemoryFull | RejectionReason::LeaderOutdated
        );
        is_disk_full || depends_on_contents || rejection.is_partial
    }

    /// Returns whether nothing was applied because the store accepts no such write, so reads still
    /// succeed.
    #[must_use]
    pub fn spares_reads(&self) -> bool {
        use RejectionReason::{DataDamaged, DatabaseReadOnly, DiskFull};

        !self.is_outcome_unknown()
            && matches!(self.reason(), Some(DatabaseReadOnly | DataDamaged | DiskFull))
    }

    /// Returns whether a read's values exceed the size limit for one consistent read.
    #[must_use]
    pub const fn is_too_large_to_read(&self) -> bool {
        matches!(self, Self::Store(StoreError::TooLarge { .. }))
    }

    /// Creates the error for a store that returned an impossible outcome for a write.
    pub fn unexpected_outcome() -> Self {
        RejectionReason::StoreFailed
            .outcome_unknown("the store returned an outcome for a different kind of write")
            .into()
    }
}
