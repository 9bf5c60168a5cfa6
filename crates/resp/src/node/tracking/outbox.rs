//! The invalidations that a connection has yet to send, for itself or for the connections that
//! redirect theirs to it.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Instant,
};

use kvstore_service::Budget;
use parking_lot::Mutex;

use super::queue::{InvalidationQueue, Invalidations};

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// Lets the connection check for messages without the lock.
    has_messages: AtomicBool,
    is_closed: AtomicBool,
    is_redirect_broken: AtomicBool,
    /// This is boxed, because most connections never use it.
    messages: Mutex<Option<Box<OutboxMessages>>>,
}

#[derive(Debug, Default)]
struct OutboxMessages {
    invalidations: InvalidationQueue,
    has_broken_redirect: bool,
}

/// The messages that were taken from an outbox.
pub(crate) struct TakenMessages {
    pub(crate) invalidations: Invalidations,
    /// Whether an invalidation was lost, because the connection that should send it has closed.
    pub(crate) has_broken_redirect: bool,
}

impl Outbox {
    pub(super) fn add(&self, invalidations: InvalidationQueue, budget: &Budget) {
        let mut messages = self.messages.lock();
        messages.get_or_insert_default().invalidations.append(invalidations, budget);
        self.has_messages.store(true, Ordering::Relaxed);
    }

    pub(super) fn add_broken_redirect(&self) {
        self.is_redirect_broken.store(true, Ordering::Relaxed);

        let mut messages = self.messages.lock();
        messages.get_or_insert_default().has_broken_redirect = true;
        self.has_messages.store(true, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn has_messages(&self) -> bool {
        self.has_messages.load(Ordering::Relaxed)
    }

    pub(crate) fn take(&self) -> TakenMessages {
        let mut messages = self.messages.lock();
        self.has_messages.store(false, Ordering::Relaxed);

        let mut taken = messages.take().unwrap_or_default();
        let has_broken_redirect = taken.has_broken_redirect;
        TakenMessages { invalidations: taken.invalidations.take(), has_broken_redirect }
    }

    /// Returns when the oldest invalidation was caused.
    pub(super) fn waiting_since(&self) -> Option<Instant> {
        self.messages.lock().as_ref()?.invalidations.since
    }

    /// Records that the connection sends nothing more.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.take();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    pub(crate) fn is_redirect_broken(&self) -> bool {
        self.is_redirect_broken.load(Ordering::Relaxed)
    }

    pub(crate) fn clear_broken_redirect(&self) {
        self.is_redirect_broken.store(false, Ordering::Relaxed);
    }
}
