//! Defines `Lease`, which keeps Citus from changing any placement while a node writes directly to the
//! workers (`routing/mod.rs`).

use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::AbortHandle;

use super::limits::LEASE_VALID_MS;
use crate::boot_instant::BootInstant;

/// A commit group keeps a reference while it writes, so the references count the writes in progress.
pub(crate) struct Lease {
    /// The coordinator does not end the session for being idle before this time.
    valid_until: Mutex<BootInstant>,
    /// The task that drives the connection of that session.
    connection: AbortHandle,
}

impl Lease {
    /// The lease is not valid until it has been extended.
    pub(super) fn new(connection: AbortHandle) -> Self {
        Self { valid_until: Mutex::default(), connection }
    }

    /// Returns whether the locks have been held without interruption until now.
    pub(super) fn is_valid(&self) -> bool {
        !self.connection.is_finished() && BootInstant::now() < *self.valid_until.lock()
    }

    /// Records that the session has responded to a statement that was sent at `sent_at`.
    pub(super) fn extend(&self, sent_at: BootInstant) {
        *self.valid_until.lock() = sent_at.after(Duration::from_millis(LEASE_VALID_MS));
    }

    pub(super) fn end(&self) {
        *self.valid_until.lock() = BootInstant::default();
    }
}
