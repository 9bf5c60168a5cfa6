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
pub(crate) struct Turns(Mutex<Vec<Arc<Transfer>>>);

/// How a backup goes on, as both ends of it see it.
#[derive(Debug, Default)]
pub struct Transfer {
    /// Since when a piece waits for the client to read it.
    waits_since: Mutex<Option<Instant>>,
    revoked: CancellationToken,
}

impl Transfer {
    /// The client has read what was there.
    pub fn wanted(&self) {
        *lock(&self.waits_since) = None;
    }

    /// The next piece is on its way to the client.
    pub fn given(&self) {
        *lock(&self.waits_since) = Some(Instant::now());
    }

    /// Cancelled when the turn is another one's, or the client's rights end.
    #[must_use]
    pub const fn revoked(&self) -> &CancellationToken {
        &self.revoked
    }

    fn stalled_for(&self, now: Instant) -> Duration {
        lock(&self.waits_since).map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }
}

impl Turns {
    /// Takes a turn until `ended` is cancelled, if need be that of a client that stopped reading.
    pub(crate) fn take(self: &Arc<Self>, now: Instant, ended: &CancellationToken) -> Option<Turn> {
        let mut taken = lock(&self.0);
        if taken.len() >= BACKUPS_MAX {
            let stalled =
                taken.iter().enumerate().map(|(at, transfer)| (transfer.stalled_for(now), at));
            let (_, at) = stalled
                .max()
                .filter(|(time, _)| *time >= Duration::from_millis(BACKUP_STALL_MS))?;
            taken.swap_remove(at).revoked.cancel();
        }
        let transfer = Arc::new(Transfer { revoked: ended.child_token(), ..Transfer::default() });
        taken.push(Arc::clone(&transfer));
        Some(Turn { turns: Arc::clone(self), transfer })
    }
}

/// A turn, given back when it is dropped.
#[derive(Debug)]
pub(crate) struct Turn {
    turns: Arc<Turns>,
    pub(crate) transfer: Arc<Transfer>,
}

impl Drop for Turn {
    fn drop(&mut self) {
        lock(&self.turns.0).retain(|transfer| !Arc::ptr_eq(transfer, &self.transfer));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stalled_client_loses_its_turn() {
        let turns = Arc::new(Turns::default());
        let (start, ended) = (Instant::now(), CancellationToken::new());
        let held: Vec<_> = (0..BACKUPS_MAX).map(|_| turns.take(start, &ended).unwrap()).collect();
        let later = start + Duration::from_secs(3_600);
        assert!(
            turns.take(later, &ended).is_none(),
            "a copy that takes long to make is not the client's fault"
        );
        held[0].transfer.given();
        held[0].transfer.wanted();
        held[1].transfer.given();
        assert!(turns.take(Instant::now(), &ended).is_none(), "it may still read");
        let next = turns.take(later, &ended).unwrap();
        assert!(held[1].transfer.revoked().is_cancelled());
        assert!([0, 2, 3].iter().all(|at| !held[*at].transfer.revoked().is_cancelled()));
        drop(held);
        assert_eq!(
            lock(&turns.0).len(),
            1,
            "the next one keeps its turn when the one that lost it ends"
        );
        ended.cancel();
        assert!(next.transfer.revoked().is_cancelled());
        drop(next);
        assert!(lock(&turns.0).is_empty());
    }
}
