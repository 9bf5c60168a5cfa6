//! Classifies a `CommandError`, so that the connection and the executor can choose their reaction.
//! An error can belong to several classes.

use kvstore_service::{RejectionReason, ServiceError};
use kvstore_structures::ViewError;

use super::{CommandError, REPLY_TOO_LARGE_TEXT, TIMED_OUT_TEXT};

impl CommandError {
    /// Returns whether the same command may succeed later. A blocking command keeps waiting after
    /// such an error.
    pub(crate) fn is_retryable(&self) -> bool {
        match self {
            Self::Remote(error) => error.is_retryable,
            _ => self.service_error().is_some_and(ServiceError::is_retryable),
        }
    }

    /// Returns whether nothing was applied because the store is unavailable, rather than busy.
    pub(crate) fn is_unavailable(&self) -> bool {
        self.service_error().is_some_and(ServiceError::is_unavailable)
    }

    /// Returns whether nothing was applied, for a reason that may concern only this node. That
    /// includes a revoked token, because a node that is cut off stops trusting its tokens.
    pub(crate) fn may_succeed_elsewhere(&self) -> bool {
        self.is_retryable()
            || self.is_unavailable()
            || matches!(self.service_error(), Some(ServiceError::TokenRevoked))
    }

    /// Returns whether pipelined commands that have failed together with this error may succeed if
    /// they are retried one at a time. If so, none of them was applied.
    pub(crate) fn may_succeed_individually(&self) -> bool {
        match self {
            Self::Text(_) => false,
            Self::Limit(_) => true,
            Self::Remote(error) => error.may_succeed_individually,
            Self::Rejected(error) => match &**error {
                ViewError::Service(error @ ServiceError::Rejected(_)) => {
                    error.may_succeed_in_parts() || error.spares_reads()
                }
                // Any other error, such as a missing permission, may concern only one command.
                _ => true,
            },
        }
    }

    /// Returns whether the command ran out of time, memory or another resource. Earlier commands
    /// may have used that resource up, so such an error rolls back the whole transaction.
    pub(crate) fn is_resource_exhaustion(&self) -> bool {
        match self {
            Self::Text(_) | Self::Remote(_) => false,
            Self::Limit(_) => true,
            Self::Rejected(error) => match &**error {
                ViewError::Service(error) => {
                    error.may_succeed_in_parts() || error.is_too_large_to_read()
                }
                // The transaction has hit one of its own limits, such as the number of keys.
                _ => true,
            },
        }
    }

    /// Returns whether the values of the keys are too large to be read together.
    pub(crate) fn is_too_large_to_read(&self) -> bool {
        self.service_error().is_some_and(ServiceError::is_too_large_to_read)
    }

    pub(crate) fn is_reply_too_large(&self) -> bool {
        matches!(self, Self::Limit(text) if *text == REPLY_TOO_LARGE_TEXT)
    }

    /// Returns whether the command may have been applied. A leader never sends such an error, so
    /// that its follower looks for the receipt instead.
    pub(crate) fn is_outcome_unknown(&self) -> bool {
        self.service_error().is_some_and(ServiceError::is_outcome_unknown)
    }

    pub(crate) fn is_timeout(&self) -> bool {
        matches!(self, Self::Limit(TIMED_OUT_TEXT))
    }

    /// Returns the reason code if the command was rejected.
    pub(crate) fn reason(&self) -> Option<RejectionReason> {
        match self {
            Self::Remote(error) => error.reason,
            _ => self.service_error()?.reason(),
        }
    }

    fn service_error(&self) -> Option<&ServiceError> {
        let Self::Rejected(error) = self else { return None };
        if let ViewError::Service(error) = &**error { Some(error) } else { None }
    }
}
