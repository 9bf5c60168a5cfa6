//! Linearizable reads: before a node reads its own state, it has applied all that was committed before the read was asked for.
//!
//! The leader says up to where that is, once a majority has confirmed that it leads. Reads that wait share one question: one is under way, and
//! who comes meanwhile shares the next. The leader never answers by a lease, since the clock of a suspended machine stands, and its lease with it.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kvstore_storage::{EngineError, Reason, StoreError};
use kvstore_types::encoding::{Reader as _, Writer as _};
use openraft::ReadPolicy;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout_at},
};

use super::{leader::Leader, member::Member, messages::READ_INDEX, peers::Purpose, replica::Replica};
use crate::{commit::queue::Refused, limits::LEADER_WAIT_MS_MAX, mutant};

type Asking = oneshot::Sender<Result<(), StoreError>>;
/// Reads that wait at one time.
const ASKING_MAX: usize = 64 << 10;
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Where reads wait.
pub(crate) struct ReadBarrier(mpsc::Sender<Asking>);

impl ReadBarrier {
    /// Starts the task that asks for all reads of a node.
    pub(crate) fn start<E: Replica>(member: Arc<Member<E>>) -> Self {
        let (asks, mut asking) = mpsc::channel::<Asking>(ASKING_MAX);
        tokio::spawn(async move {
            let mut waiting = Vec::new();
            while asking.recv_many(&mut waiting, ASKING_MAX).await > 0 {
                let settled = member.settle().await;
                // Whoever went away does not need it.
                waiting.drain(..).for_each(|asking: Asking| drop(asking.send(settled.clone())));
            }
        });
        Self(asks)
    }

    /// Waits until this node has applied all that was committed before the call.
    pub(crate) async fn pass(&self) -> Result<(), StoreError> {
        if mutant::is("reads-without-a-barrier") {
            return Ok(());
        }
        let (asking, settled) = oneshot::channel();
        self.0.try_send(asking).map_err(|_| Reason::ReadQueueFull)?;
        settled.await.unwrap_or(Err(Reason::ShuttingDown.into()))
    }
}

impl<E: Replica> Member<E> {
    async fn settle(&self) -> Result<(), StoreError> {
        let deadline = Instant::now() + Duration::from_millis(LEADER_WAIT_MS_MAX);
        let (mut leader, mut writer) = (self.leader.subscribe(), self.writer.subscribe());
        let committed = loop {
            if self.stopping.is_cancelled() {
                return Err(Reason::ShuttingDown.into());
            }
            if self.is_removed() {
                return Err(Reason::NodeRemoved.into());
            }
            let at = leader.borrow_and_update().clone();
            writer.mark_unchanged();
            let committed = match at {
                Leader::Here(_) => self.read_index().await,
                Leader::There { id, url, .. } => self.ask_read_index(id, &url).await,
                Leader::None => None,
            };
            if let Some(committed) = committed {
                break committed;
            }
            if Instant::now() >= deadline {
                return Err(self.leader.borrow().refusal());
            }
            tokio::select! {
                _ = leader.changed() => {}
                _ = writer.changed() => {}
                () = tokio::time::sleep(RETRY_PAUSE) => {}
            }
        };
        let mut applied = self.state.applied();
        let reached = timeout_at(deadline, applied.wait_for(|applied| *applied >= committed)).await;
        reached.map(drop).map_err(|_| Reason::NodeBehind.into())
    }

    async fn ask_read_index(&self, id: u64, url: &str) -> Option<u64> {
        let asked = self.peers.call(id, url, Purpose::Control, READ_INDEX, Bytes::new());
        let answer = tokio::time::timeout(Duration::from_secs(1), asked).await.ok()?.ok()?;
        let committed = (&mut &answer.body[..]).take_varint().ok()?;
        (answer.kind == READ_INDEX && committed > 0).then_some(committed)
    }

    /// How many entries are committed, and what has expired by now is among them. `None` where this node does not lead.
    pub(super) async fn read_index(&self) -> Option<u64> {
        // Without a writer, entries of earlier leaders may not be applied yet.
        let writer = self.writer.borrow().clone()?;
        let linearizer = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
        let committed = linearizer.read_log_id().index() + 1;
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
        match writer.committer.take_turn(Box::new(tick)) {
            Ok(()) => told.await.ok()?.map(|ticked| ticked.max(committed)),
            Err(Refused::Full | Refused::Closed) => None,
        }
    }
}

/// The answer to another node that asks.
pub(super) fn encode_read_index(committed: Option<u64>) -> Bytes {
    let mut out = Vec::with_capacity(10);
    out.put_varint(committed.unwrap_or(0));
    out.into()
}
