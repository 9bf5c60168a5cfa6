//! Admission control: how many requests are served at one time, and the memory that they take.

use std::sync::{
    Arc,
    atomic::{AtomicIsize, Ordering},
};

use kvstore_storage::{Budget, Reason, Reservation};

use crate::{
    ServiceError,
    uploads::{Upload, Uploads},
};

/// What requests have to share.
#[derive(Debug)]
pub struct Admission {
    requests_max: isize,
    /// Less than none, where a request waits for its client that was not counted.
    under_way: AtomicIsize,
    pub(crate) budget: Budget,
    uploads: Arc<Uploads>,
}

/// A request that was let in, until it is dropped.
#[derive(Debug)]
pub struct Admitted<'a>(&'a Admission);

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        self.0.under_way.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Admission {
    pub(crate) fn new(requests_max: usize, budget: Budget) -> Self {
        Self {
            requests_max: requests_max.try_into().unwrap_or(isize::MAX),
            under_way: AtomicIsize::new(0),
            budget,
            uploads: Arc::default(),
        }
    }

    /// Lets a request in.
    ///
    /// # Errors
    /// As many as can be are under way: the caller should come back later.
    pub fn admit(&self) -> Result<Admitted<'_>, ServiceError> {
        let before = self.under_way.fetch_add(1, Ordering::Relaxed);
        let admitted = Admitted(self);
        if before < self.requests_max { Ok(admitted) } else { Err(Reason::TooManyRequests.into()) }
    }

    /// A request that was let in waits for its client to go on with the body: it is not counted meanwhile, or a few bytes each would stop
    /// all others.
    pub fn pause(&self) {
        self.under_way.fetch_sub(1, Ordering::Relaxed);
    }

    /// It goes on.
    pub fn resume(&self) {
        self.under_way.fetch_add(1, Ordering::Relaxed);
    }

    /// A request body that is about to arrive.
    #[must_use]
    pub fn upload(&self) -> Upload<'_> {
        Upload::new(self.budget.nothing(), &self.uploads)
    }

    /// Takes bytes out of the budget.
    ///
    /// # Errors
    /// None are left: the caller should come back later.
    pub fn reserve(&self, bytes: u64) -> Result<Reservation, ServiceError> {
        self.budget.reserve(bytes).ok_or_else(|| Reason::MemoryFull.into())
    }
}
