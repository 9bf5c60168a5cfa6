//! Linearizable reads. Before a node reads its own state, it applies every entry that was committed
//! before the read arrived.
//!
//! The leader reports that commit position (the *read index*) once a majority has confirmed its
//! leadership. Waiting reads are batched: one read index request is in flight at a time, and reads
//! that arrive during it share the next request. Reads never rely on a leader lease, because the
//! clock of a suspended machine stops and its lease would not expire.
//!
//! Keys expire by the timestamp of the last applied entry, so that all nodes agree on which keys
//! have expired. On an idle cluster, that timestamp stands still. If a key is due to expire, the
//! leader therefore commits an entry with the current time and includes it in the read index.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_embedded::replication::{EngineWriter, Replica, deliberate_bug};
use kvstore_storage::StoreError;
use kvstore_types::{Timestamp, encoding::Reader as _};
use tokio::time::{sleep, timeout};

use crate::{
    health::availability::Availability,
    raft::{
        read_rounds::ReadRounds,
        state_machine::StateMachine,
        timing::{POLL_INTERVAL, RETRY_PAUSE, RaftTiming},
    },
    resources::Resources,
    role::{
        leadership::{KnownLeader, Leadership},
        lifecycle::Lifecycle,
    },
    transport::{
        messages::READ_INDEX,
        peers::{ConnectionPurpose, Peers},
    },
};

/// Both sides of a linearizable read: the node that waits, and the leader that replies. Only this
/// type advances the [`ReadRounds`].
pub(crate) struct ReadBarrier<E: Replica> {
    engine: Arc<E>,
    state: StateMachine,
    peers: Arc<Peers>,
    timing: RaftTiming,
    lifecycle: Arc<Lifecycle>,
    leadership: Arc<Leadership<E>>,
    read_rounds: Arc<ReadRounds>,
    availability: Arc<Availability<E>>,
}

impl<E: Replica> ReadBarrier<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        lifecycle: &Arc<Lifecycle>,
        leadership: &Arc<Leadership<E>>,
        read_rounds: &Arc<ReadRounds>,
        availability: &Arc<Availability<E>>,
    ) -> Self {
        Self {
            engine: Arc::clone(&resources.engine),
            state: resources.state.clone(),
            peers: Arc::clone(&resources.peers),
            timing: resources.timing,
            lifecycle: Arc::clone(lifecycle),
            leadership: Arc::clone(leadership),
            read_rounds: Arc::clone(read_rounds),
            availability: Arc::clone(availability),
        }
    }

    /// Waits until this node has applied every entry that was committed before the call.
    pub(crate) async fn wait(&self) -> Result<(), StoreError> {
        self.check_available()?;

        let has_passed_barrier = deliberate_bug::is_enabled("reads-without-a-barrier")
            || tokio::select! {
                biased;
                () = self.read_rounds.wait_for_next() => true,
                () = self.availability.overdue() => false,
            };

        self.check_available()?;
        if has_passed_barrier { Ok(()) } else { Err(self.availability.read_error()) }
    }

    fn check_available(&self) -> Result<(), StoreError> {
        match self.lifecycle.unavailable_reason() {
            Some(reason) => Err(reason.into()),
            None => Ok(()),
        }
    }

    /// Runs one round after another. A round obtains a read index, waits until this node has
    /// applied that many entries, and then releases the reads that arrived before the round
    /// started.
    pub(crate) async fn run_rounds(&self) {
        let mut leader = self.leadership.watch_leader();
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

            self.read_rounds.set_read_index(committed);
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

        // A node that is not the leader sends an empty reply.
        (&mut &reply[..]).take_varint().ok()
    }

    /// Returns the number of committed entries that a read must wait for, or `None` if this node is
    /// not the leader. If a key is due to expire, this first commits an entry with the current
    /// time, and the result includes that entry.
    pub(crate) async fn read_index(&self) -> Option<u64> {
        let (writer, committed) = self.leadership.confirm_leadership().await?;

        // A follower can acknowledge a write before this node has applied it and seen its TTL. The
        // wait is bounded, so that a stalled engine here does not stop the followers' reads.
        let mut applied = self.state.applied();
        let _ = timeout(POLL_INTERVAL, applied.wait_for(|applied| *applied >= committed)).await;

        if self.current_time(&writer) < self.state.next_expiry() {
            return Some(committed);
        }

        let applied_with_time = self.leadership.commit_current_time(&writer, &[]).await?;
        Some(applied_with_time.max(committed))
    }

    /// Returns the time against which expiration is checked.
    fn current_time(&self, writer: &EngineWriter<E>) -> Timestamp {
        let writer_time = writer.time.now();
        if writer_time > self.engine.position().stamp {
            return writer_time;
        }

        // The writer's clock is frozen while a group of writes commits, but a follower can already
        // show that group. The underlying clock keeps running.
        writer_time.max(writer.time.underlying_time())
    }
}
