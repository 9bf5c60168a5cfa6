//! Linearizable reads: before a node reads its own state, it has applied all that was committed before the read was asked for.
//!
//! The leader says up to where that is, once a majority has confirmed that it leads. Reads that wait share one question: one is under way, and
//! who comes meanwhile shares the next. The leader never answers by a lease, since the clock of a suspended machine stands, and its lease with it.

use std::sync::{Arc, atomic::Ordering};

use bytes::Bytes;
use kvstore_embedded::replication::{Replica, Writer, mutant};
use kvstore_storage::{EngineError, Reason, StoreError};
use kvstore_types::encoding::Reader as _;
use openraft::ReadPolicy;
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use super::{
    leader::Leader,
    timing::{POLL_INTERVAL, RETRY_PAUSE},
};
use crate::{
    member::Member,
    transport::{messages::READ_INDEX, peers::Purpose},
};

impl<E: Replica> Member<E> {
    /// Waits until this node has applied all that was committed before the call.
    pub(crate) async fn pass_barrier(&self) -> Result<(), StoreError> {
        let may_serve = || self.impediment().map_or(Ok(()), |reason| Err(StoreError::from(reason)));
        may_serve()?;
        let has_passed = mutant::is("reads-without-a-barrier")
            || self.read_rounds.next_passes(self.timing.request()).await;
        may_serve()?;
        if has_passed { Ok(()) } else { Err(self.read_error()) }
    }

    /// A node is ready until reads have failed for as long as a request waits. A shorter election only delays requests.
    pub(crate) fn is_ready(&self) -> bool {
        self.read_rounds.has_passed_within(self.timing.request())
    }

    pub(crate) fn read_error(&self) -> StoreError {
        let is_behind =
            *self.state.applied().borrow() < self.read_rounds.committed.load(Ordering::Relaxed);
        if is_behind { Reason::NodeBehind.into() } else { self.refusal() }
    }

    pub(crate) async fn run_read_rounds(self: Arc<Self>) {
        let (mut leader, mut applied) = (self.leader.subscribe(), self.state.applied());
        loop {
            let (round, known) = (self.read_rounds.start(), leader.borrow_and_update().clone());
            let asked = async {
                match known {
                    Leader::Here(_) => self.read_index().await,
                    Leader::There { id, url, .. } => self.ask_read_index(id, &url).await,
                    Leader::None => None,
                }
            };
            let committed = tokio::select! {
                committed = timeout(self.timing.request(), asked) => committed.ok().flatten(),
                // The former leader may never answer.
                _ = leader.changed() => continue,
            };
            let Some(committed) = committed else {
                sleep(RETRY_PAUSE).await;
                continue;
            };
            self.read_rounds.committed.store(committed, Ordering::Relaxed);
            if applied.wait_for(|applied| *applied >= committed).await.is_ok() {
                self.read_rounds.finish(round, POLL_INTERVAL).await;
            }
        }
    }

    async fn ask_read_index(&self, id: u64, url: &str) -> Option<u64> {
        let answer =
            self.peers.call(id, url, Purpose::Control, READ_INDEX, Bytes::new()).await.ok()?;
        // A node that does not lead responds with nothing, or with 0 in message version 2.
        (&mut &answer[..]).take_varint().ok().filter(|committed| *committed > 0)
    }

    /// Has a majority confirm that this node leads. Gives its writer, and how many entries are committed.
    pub(crate) async fn confirm_lead(&self) -> Option<(Arc<Writer<E>>, u64)> {
        // Without a writer, entries of earlier leaders may not be applied yet.
        let writer = self.own_writer()?;
        let linearizer = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
        Some((writer, linearizer.read_log_id().index() + 1))
    }

    /// How many entries are committed, and what has expired by now is among them. `None` where this node does not lead.
    pub(crate) async fn read_index(&self) -> Option<u64> {
        let (writer, committed) = self.confirm_lead().await?;
        if writer.time.now() < self.state.next_expiry() {
            return Some(committed);
        }
        // Time goes on by entries alone, so that all nodes agree on what has expired.
        let (engine, time) = (Arc::clone(&self.engine), Arc::clone(&writer.time));
        let (tell, told) = oneshot::channel();
        let tick = move || -> Result<(), EngineError> {
            let now = time.now().max(engine.position().stamp);
            let ticked = engine.set_stamp(now, &[]);
            time.reached(engine.position().stamp);
            let _ = tell.send(ticked.is_ok().then(|| engine.applied().number));
            ticked
        };
        writer.committer.take_turn(Box::new(tick)).ok()?;
        told.await.ok()?.map(|ticked| ticked.max(committed))
    }
}
