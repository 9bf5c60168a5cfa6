//! Lets the batches of busy keys share one commit, for `dispatcher.rs`.
//!
//! A batch *has a successor* if its caller expects to write again right after the commit. The group
//! of such a batch gets a *hold*, which lasts until the callers have released it or a short time has
//! passed. New batches with successors are postponed until all holds have ended.
//!
//! For example, two callers keep writing one busy key each. When the first caller's group has
//! committed, a new batch of the second caller is postponed. The first caller's next batch then
//! arrives and releases the hold, and both batches can start as one group.

use std::time::Duration;

use kvstore_storage::hold_time;
use kvstore_types::CommitHold;
use tokio::{sync::oneshot, task::JoinSet, time::timeout};

use super::queue::QueuedBatch;

/// A channel that closes when the callers of a group have released its hold.
pub(super) type HoldRelease = oneshot::Receiver<()>;

#[derive(Default)]
pub(super) struct CommitHolds {
    /// One task for each hold, which ends with it.
    tasks: JoinSet<()>,
    postponed: Vec<QueuedBatch>,
}

impl CommitHolds {
    /// Starts the hold of a group that has finished.
    pub(super) fn start(&mut self, release: HoldRelease, commit_time: Duration) {
        let released = timeout(hold_time(commit_time), release);
        self.tasks.spawn(async { drop(released.await) });
    }

    /// Waits until a hold ends. Returns `None` at once if there is no hold.
    pub(super) async fn next_end(&mut self) -> Option<()> {
        self.tasks.join_next().await.map(drop)
    }

    /// Postpones a batch that has a successor.
    pub(super) fn postpone(&mut self, queued: QueuedBatch) {
        // The batch may carry the hold of its predecessor's group. Release that hold, because the
        // write that it was waiting for has now arrived.
        drop(queued.write.batch.take_hold());
        self.postponed.push(queued);
    }

    pub(super) const fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Passes the postponed batches to `schedule` if all holds have ended.
    pub(super) fn resume_postponed(&mut self, schedule: impl FnMut(QueuedBatch)) {
        if self.tasks.is_empty() {
            self.postponed.drain(..).for_each(schedule);
        }
    }
}

/// Gives all batches of a group one hold if any of them has a successor.
pub(super) fn attach_hold(group: &[QueuedBatch]) -> Option<HoldRelease> {
    if !group.iter().any(|queued| queued.write.batch.has_successor()) {
        return None;
    }

    let (guard, released) = oneshot::channel();
    let hold = CommitHold::new(guard);
    for queued in group {
        queued.write.batch.set_hold(&hold);
    }
    Some(released)
}
