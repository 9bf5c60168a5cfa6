//! Keeps the commits on a busy key close together.
//!
//! A key stays locked until its batch is durable, so its next group would miss the store's next
//! commit. A group that has waited for its locks is likely to have a successor, and passes a
//! *handover* to it:
//!
//! - The store postpones its next commit until the successors have submitted their batches, unless
//!   they may be slow ([`CommitHold`]). Producers that share a few queues on a slow disk need this.
//!   In a cluster the successors also skip the read barrier, which saves a network round trip.
//! - If the store is remote, the successors reuse the pages of collections ([`CommittedPages`]).

use std::{sync::Arc, time::Duration};

use kvstore_structures::{CheckedPages, CommittedPages};
use kvstore_types::{Applied, CommitHold, WriteBatch};

#[derive(Default)]
pub(super) struct Handover {
    hold: Option<CommitHold>,
    pages: Option<Arc<CommittedPages>>,
    /// How long the group's latest commit took.
    commit_time: Duration,
}

impl Handover {
    pub(super) fn for_successor(&self) -> Self {
        Self { hold: self.hold.clone(), ..self.for_slow_successor() }
    }

    /// The store must not postpone its next commit for a transaction that needs a blocking thread.
    pub(super) fn for_slow_successor(&self) -> Self {
        Self { pages: self.pages.clone(), ..Self::default() }
    }

    /// Returns whether the store postpones its next commit until it gets the next batch.
    pub(super) const fn is_store_waiting(&self) -> bool {
        self.hold.is_some()
    }

    pub(super) const fn has_pages(&self) -> bool {
        self.pages.is_some()
    }

    pub(super) fn pages(&self) -> Option<&CommittedPages> {
        self.pages.as_deref()
    }

    pub(super) const fn commit_time(&self) -> Duration {
        self.commit_time
    }

    /// Ends the store's wait with this batch, and asks it to wait for the following one.
    pub(super) fn announce_successor(&mut self, batch: WriteBatch) -> WriteBatch {
        batch.with_successor(self.hold.take())
    }

    /// Records that the store has responded to a write, whatever its outcome.
    pub(super) fn record_write(&mut self, batch: &WriteBatch, elapsed: Duration) {
        self.hold = batch.take_hold();
        self.commit_time = elapsed;
    }

    pub(super) fn keep_pages(
        &mut self,
        pages: CheckedPages,
        batch: &WriteBatch,
        applied: &Applied,
    ) {
        self.pages = CommittedPages::new(pages, batch, applied).map(Arc::new);
    }
}
