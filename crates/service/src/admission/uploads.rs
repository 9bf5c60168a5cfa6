//! Reserves memory for request bodies as they arrive.
//!
//! An upload is charged for the bytes received and not for its declared length, so concurrent
//! uploads may together need more memory than is available. In that case, the oldest upload
//! continues and the newest is rejected. Two partial uploads therefore never deadlock.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use kvstore_storage::{RejectionReason, Reservation};
use kvstore_structures::ServiceError;
use tokio::{sync::Notify, time::Instant};

/// Uploads up to this size are not queued, because the budget keeps headroom for them.
const SMALL_UPLOAD_BYTES: u64 = 64 << 10;
/// How long the oldest upload waits for memory.
const MEMORY_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The large uploads in progress, in the order in which they started.
#[derive(Debug, Default)]
pub(crate) struct Uploads(Mutex<UploadQueue>);

#[derive(Debug, Default)]
struct UploadQueue {
    last_number: u64,
    /// The signal that aborts each upload, by the number of its ticket.
    in_progress: BTreeMap<u64, Arc<Notify>>,
}

impl Uploads {
    fn with<T>(&self, action: impl FnOnce(&mut UploadQueue) -> T) -> T {
        action(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// An upload's position in the queue, which is removed on drop.
#[derive(Debug)]
struct UploadTicket {
    number: u64,
    displacement: Arc<Notify>,
    uploads: Arc<Uploads>,
}

impl UploadTicket {
    fn enqueue(uploads: &Arc<Uploads>) -> Self {
        let displacement = Arc::new(Notify::new());
        let number = uploads.with(|queue| {
            queue.last_number += 1;
            queue.in_progress.insert(queue.last_number, Arc::clone(&displacement));
            queue.last_number
        });
        Self { number, displacement, uploads: Arc::clone(uploads) }
    }

    /// If this is the oldest upload, displaces the newest one and returns `true`. Otherwise,
    /// returns `false`.
    fn displace_newest(&self) -> bool {
        self.uploads.with(|queue| {
            let is_oldest =
                queue.in_progress.first_key_value().is_some_and(|(first, _)| *first == self.number);
            if !is_oldest {
                return false;
            }

            if queue.in_progress.len() > 1
                && let Some((_, newest)) = queue.in_progress.pop_last()
            {
                newest.notify_one();
            }
            true
        })
    }
}

impl Drop for UploadTicket {
    fn drop(&mut self) {
        self.uploads.with(|queue| queue.in_progress.remove(&self.number));
    }
}

/// A request body that is being received, and its memory reservation.
#[derive(Debug)]
pub struct Upload<'a> {
    reservation: Reservation,
    ticket: Option<UploadTicket>,
    uploads: &'a Arc<Uploads>,
}

impl<'a> Upload<'a> {
    pub(crate) const fn new(reservation: Reservation, uploads: &'a Arc<Uploads>) -> Self {
        Self { reservation, ticket: None, uploads }
    }

    /// Resizes the reservation to `bytes`. If there is not enough memory, the oldest large upload
    /// waits and all others are rejected immediately.
    ///
    /// # Errors
    /// Fails if the memory is not available. The client should retry later.
    pub async fn resize(&mut self, bytes: u64) -> Result<(), ServiceError> {
        if bytes > SMALL_UPLOAD_BYTES && self.ticket.is_none() {
            self.ticket = Some(UploadTicket::enqueue(self.uploads));
        }

        let mut deadline = None;
        while !self.reservation.resize(bytes) {
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + MEMORY_WAIT_TIMEOUT);
            let Some(ticket) = &self.ticket else {
                return Err(RejectionReason::MemoryFull.into());
            };

            let is_oldest = ticket.displace_newest();
            if !is_oldest || Instant::now() > deadline {
                return Err(RejectionReason::MemoryFull.into());
            }
            tokio::time::sleep(MEMORY_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Resolves when this upload must be aborted to free memory for the oldest upload.
    pub async fn displaced(&self) {
        match &self.ticket {
            Some(ticket) => ticket.displacement.notified().await,
            None => pending().await,
        }
    }

    /// Completes the upload and returns its reservation, which can no longer be displaced.
    #[must_use]
    pub fn finish(self) -> Reservation {
        self.reservation
    }
}

#[cfg(test)]
mod tests {
    use kvstore_storage::Budget;

    use super::*;

    const HALF: u64 = 1 << 20;

    #[tokio::test]
    async fn oldest_upload_displaces_the_newest() {
        let (budget, uploads) = (Budget::new(2 * HALF), Arc::<Uploads>::default());
        let upload = || Upload::new(budget.empty_reservation(), &uploads);
        let (mut first, mut last) = (upload(), upload());
        first.resize(HALF).await.unwrap();
        last.resize(HALF).await.unwrap();
        assert!(
            last.resize(HALF + 1).await.is_err(),
            "only the oldest upload should wait for memory"
        );
        let displacement = async move {
            last.displaced().await;
            drop(last);
        };
        let (all, ()) = tokio::join!(first.resize(2 * HALF), displacement);
        all.unwrap();
        let mut small = upload();
        small
            .resize(SMALL_UPLOAD_BYTES)
            .await
            .expect("the budget should keep headroom for small requests");
        drop((first, small));
        assert_eq!(budget.used(), 0);
        assert!(uploads.with(|queue| queue.in_progress.is_empty()));
    }
}
