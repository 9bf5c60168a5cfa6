//! The memory for state that outlives its command. Idle clients can hold such state indefinitely,
//! so each kind has its own share, and a full share fails only the commands that ask for more of
//! it.

use kvstore_service::{Budget, RejectionReason, ServiceError};

use crate::error::CommandError;

pub(crate) struct MemoryShares {
    pub(crate) subscriptions: Budget,
    /// The other cluster nodes' subscriber counts.
    pub(crate) remote_subscriptions: Budget,
    /// What subscribers and monitors have not read yet.
    pub(crate) messages: Budget,
    /// Open `MULTI` blocks, watched keys, and blocked commands with the input behind them.
    pub(crate) waiting_commands: Budget,
    /// The keys in the clients' own caches.
    pub(crate) tracked_keys: Budget,
    /// The invalidations that have not been sent yet.
    pub(crate) invalidations: Budget,
    /// The evaluated function libraries that interpreters keep.
    pub(crate) libraries: Budget,
}

impl MemoryShares {
    /// Derives the shares from the budget for requests. Small reservations may exceed each limit by
    /// an eighth.
    pub(crate) fn new(requests: &Budget) -> Self {
        let limit = requests.limit();
        Self {
            subscriptions: requests.separate_share(limit),
            remote_subscriptions: requests.separate_share(limit / 4 * 3),
            messages: requests.separate_share(limit / 4 * 3),
            waiting_commands: requests.separate_share(limit / 4 * 3),
            tracked_keys: requests.separate_share(limit / 2),
            invalidations: requests.separate_share(limit / 8),
            libraries: requests.separate_share(limit / 4),
        }
    }
}

pub(crate) fn subscriptions_full() -> CommandError {
    share_full("the share for subscriptions is full")
}

pub(crate) fn waiting_commands_full() -> CommandError {
    share_full("the share for open transactions, watched keys and blocked commands is full")
}

fn share_full(cause: &str) -> CommandError {
    ServiceError::from(RejectionReason::MemoryFull.caused_by(cause)).into()
}
