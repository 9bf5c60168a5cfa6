//! Linearizable reads. Before a node reads its own state, it applies every entry that was committed
//! before the read arrived.
//!
//! The leader reports that commit position (the read index) once a majority has confirmed its
//! leadership. Waiting reads are batched: one read index request is in flight at a time, and reads
//! that arrive during it share the next request. Reads never rely on a leader lease, because the
//! clock of a suspended machine stops and its lease would not expire.

mod read_index;

use std::sync::{Arc, atomic::Ordering};

use bytes::Bytes;
use kvstore_embedded::replication::{Replica, deliberate_bug};
use kvstore_storage::{RejectionReason, StoreError};
use kvstore_types::encoding::Reader as _;
use tokio::time::{sleep, timeout};

use super::{
    leader::KnownLeader,
    timing::{POLL_INTERVAL, RETRY_PAUSE},
};
use crate::{
    member::LocalMember,
    transport::{messages::READ_INDEX, peers::ConnectionPurpose},
};

impl<E: Replica> LocalMember<E> {
    /// Waits until this node has applied every entry that was committed before the call.
    pub(crate) async fn wait_for_read_barrier(&self) -> Result<(), StoreError> {
        self.check_available()?;

        let has_passed_barrier = deliberate_bug::is_enabled("reads-without-a-barrier")
            || tokio::select! {
                biased;
                () = self.read_rounds.wait_for_next() => true,
                () = self.overdue() => false,
            };

        self.check_available()?;
        if has_passed_barrier { Ok(()) } else { Err(self.read_error()) }
    }

    fn check_available(&self) -> Result<(), StoreError> {
        match self.unavailable_reason() {
            Some(reason) => Err(reason.into()),
            None => Ok(()),
        }
    }

    /// Returns the error for a read that timed out at the barrier.
    pub(crate) fn read_error(&self) -> StoreError {
        let is_behind =
            *self.state.applied().borrow() < self.read_rounds.committed.load(Ordering::Relaxed);
        if is_behind { RejectionReason::NodeBehind.into() } else { self.leader_timeout_error() }
    }

    /// Runs one round after another. A round obtains a read index, waits until this node has
    /// applied that many entries, and then releases the reads that arrived before the round
    /// started.
    pub(crate) async fn run_read_rounds(self: Arc<Self>) {
        let mut leader = self.leader.subscribe();
        let mut applied = self.state.applied();

        loop {
            let round = self.read_rounds.start();
            let current_leader = leader.borrow_and_update().clone();
            let request = self.fetch_read_index(current_leader);

            let committed = tokio::select! {
                committed = timeout(self.timing.request(), request) => committed.ok().flatten(),
                // The former leader may never reply.
                _ = leader.changed() => continue,
            };
            let Some(committed) = committed else {
                sleep(RETRY_PAUSE).await;
                continue;
            };

            self.read_rounds.committed.store(committed, Ordering::Relaxed);
            let is_applied = applied.wait_for(|applied| *applied >= committed).await.is_ok();
            if is_applied {
                // This also waits until the next read arrives, for at most `POLL_INTERVAL`.
                self.read_rounds.finish(round, POLL_INTERVAL).await;
            }
        }
    }

    /// Obtains a read index from `leader`, which may be this node.
    async fn fetch_read_index(&self, leader: KnownLeader) -> Option<u64> {
        match leader {
            KnownLeader::Local(_) => self.read_index().await,
            KnownLeader::Remote { id, url, .. } => self.request_read_index(id, &url).await,
            KnownLeader::None => None,
        }
    }

    async fn request_read_index(&self, id: u64, url: &str) -> Option<u64> {
        let call = self.peers.call(id, url, ConnectionPurpose::Control, READ_INDEX, Bytes::new());
        let reply = call.await.ok()?;

        // A node that is not the leader sends an empty reply, or 0 if it uses version 2 of the
        // message format.
        (&mut &reply[..]).take_varint().ok().filter(|committed| *committed > 0)
    }
}
