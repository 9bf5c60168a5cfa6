//! Limits the number of concurrent backups, because each one pins disk space that the store cannot
//! reclaim until the backup ends.
//!
//! If all permits are in use, a new backup takes the permit of a client that has stopped reading. A
//! client that is merely slow keeps its permit.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use kvstore_types::limits::BACKUPS_MAX;
use tokio_util::sync::CancellationToken;

use crate::limits::BACKUP_STALL_MS;

/// The backups that currently hold a permit.
#[derive(Debug, Default)]
pub(crate) struct BackupLimiter(Mutex<Vec<Arc<BackupTransfer>>>);

/// The progress of a backup transfer, shared between the sender and the limiter.
#[derive(Debug, Default)]
pub struct BackupTransfer {
    /// When the current chunk was handed to the client, if the client has not read it yet.
    unread_since: Mutex<Option<Instant>>,
    revoked: CancellationToken,
}

impl BackupTransfer {
    /// Records that the client has read the previous chunk.
    pub fn record_chunk_read(&self) {
        *lock(&self.unread_since) = None;
    }

    /// Records that a chunk was handed to the client.
    pub fn record_chunk_sent(&self) {
        *lock(&self.unread_since) = Some(Instant::now());
    }

    /// Returns a cancellation token that is canceled if another backup takes the permit, the disk
    /// fills up, or the client's API token is revoked.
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
    /// Acquires a permit, if necessary by taking it from a client that has stopped reading. The
    /// transfer is revoked when `cancellation` is canceled.
    pub(crate) fn acquire(
        self: &Arc<Self>,
        now: Instant,
        cancellation: &CancellationToken,
    ) -> Option<BackupPermit> {
        let mut active = lock(&self.0);
        if active.len() >= BACKUPS_MAX {
            let index = find_longest_stalled(&active, now)?;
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

/// A permit for one backup, which is released on drop.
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

/// Returns the index of the transfer that has been stalled the longest, if that is long enough for
/// it to lose its permit.
fn find_longest_stalled(transfers: &[Arc<BackupTransfer>], now: Instant) -> Option<usize> {
    let stalls = transfers.iter().map(|transfer| transfer.stalled_for(now));
    let (index, longest) = stalls.enumerate().max_by_key(|(_, stall)| *stall)?;
    (longest >= Duration::from_millis(BACKUP_STALL_MS)).then_some(index)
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
            "the time spent creating a checkpoint should not count as a stall"
        );
        held[0].transfer.record_chunk_sent();
        held[0].transfer.record_chunk_read();
        held[1].transfer.record_chunk_sent();
        assert!(
            limiter.acquire(Instant::now(), &cancellation).is_none(),
            "a client should not lose its permit before the stall timeout"
        );
        let next = limiter.acquire(later, &cancellation).unwrap();
        assert!(held[1].transfer.revoked().is_cancelled());
        assert!([0, 2, 3].iter().all(|index| !held[*index].transfer.revoked().is_cancelled()));
        drop(held);
        assert_eq!(
            lock(&limiter.0).len(),
            1,
            "dropping a revoked permit should not release its successor"
        );
        cancellation.cancel();
        assert!(next.transfer.revoked().is_cancelled());
        drop(next);
        assert!(lock(&limiter.0).is_empty());
    }
}
