//! A limit of concurrent backups: a few are sent at one time, since each holds disk space that the store can't free meanwhile. Where
//! all turns are taken, a client that stopped reading loses its own to the next one; a slow link alone is no reason.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use kvstore_types::limits::BACKUPS_MAX;
use tokio_util::sync::CancellationToken;

use crate::limits::BACKUP_STALL_MS;

/// The turns that are taken.
#[derive(Debug, Default)]
pub(crate) struct BackupLimiter(Mutex<Vec<Arc<BackupTransfer>>>);

/// How a backup goes on, as both ends of it see it.
#[derive(Debug, Default)]
pub struct BackupTransfer {
    /// Since when a piece waits for the client to read it.
    unread_since: Mutex<Option<Instant>>,
    revoked: CancellationToken,
}

impl BackupTransfer {
    /// The client has read what was there.
    pub fn record_chunk_read(&self) {
        *lock(&self.unread_since) = None;
    }

    /// The next piece is on its way to the client.
    pub fn record_chunk_sent(&self) {
        *lock(&self.unread_since) = Some(Instant::now());
    }

    /// Cancelled when the turn is another one's, or the client's rights end.
    #[must_use]
    pub const fn revoked(&self) -> &CancellationToken {
        &self.revoked
    }

    fn stalled_for(&self, now: Instant) -> Duration {
        lock(&self.unread_since)
            .map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }
}

impl BackupLimiter {
    /// Takes a turn until `ended` is cancelled, if need be that of a client that stopped reading.
    pub(crate) fn acquire(
        self: &Arc<Self>,
        now: Instant,
        cancellation: &CancellationToken,
    ) -> Option<BackupPermit> {
        let mut active = lock(&self.0);
        if active.len() >= BACKUPS_MAX {
            let stalled = active
                .iter()
                .enumerate()
                .map(|(index, transfer)| (transfer.stalled_for(now), index));
            let (_, index) = stalled
                .max()
                .filter(|(time, _)| *time >= Duration::from_millis(BACKUP_STALL_MS))?;
            active.swap_remove(index).revoked.cancel();
        }
        let transfer = Arc::new(BackupTransfer {
            revoked: cancellation.child_token(),
            ..BackupTransfer::default()
        });
        active.push(Arc::clone(&transfer));
        Some(BackupPermit { limiter: Arc::clone(self), transfer })
    }
}

/// A turn, given back when it is dropped.
#[derive(Debug)]
pub(crate) struct BackupPermit {
    limiter: Arc<BackupLimiter>,
    pub(crate) transfer: Arc<BackupTransfer>,
}

impl Drop for BackupPermit {
    fn drop(&mut self) {
        lock(&self.limiter.0).retain(|transfer| !Arc::ptr_eq(transfer, &self.transfer));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stalled_client_loses_its_permit() {
        let limiter = Arc::new(BackupLimiter::default());
        let (start, cancellation) = (Instant::now(), CancellationToken::new());
        let held: Vec<_> =
            (0..BACKUPS_MAX).map(|_| limiter.acquire(start, &cancellation).unwrap()).collect();
        let later = start + Duration::from_secs(3_600);
        assert!(
            limiter.acquire(later, &cancellation).is_none(),
            "a copy that takes long to make is not the client's fault"
        );
        held[0].transfer.record_chunk_sent();
        held[0].transfer.record_chunk_read();
        held[1].transfer.record_chunk_sent();
        assert!(limiter.acquire(Instant::now(), &cancellation).is_none(), "it may still read");
        let next = limiter.acquire(later, &cancellation).unwrap();
        assert!(held[1].transfer.revoked().is_cancelled());
        assert!([0, 2, 3].iter().all(|index| !held[*index].transfer.revoked().is_cancelled()));
        drop(held);
        assert_eq!(
            lock(&limiter.0).len(),
            1,
            "the next one keeps its turn when the one that lost it ends"
        );
        cancellation.cancel();
        assert!(next.transfer.revoked().is_cancelled());
        drop(next);
        assert!(lock(&limiter.0).is_empty());
    }
}
