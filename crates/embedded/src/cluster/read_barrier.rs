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

use super::{leader::Leader, member::Member, messages::READ_INDEX, peers::Purpose, readiness::PROBE_EVERY, replica::Replica};
use crate::{commit::queue::Refused, limits::LEADER_WAIT_MS_MAX, mutant, writer::Writer};

/// Reads that wait at one time.
const WAITING_MAX: usize = 64 << 10;
const WAIT_MAX: Duration = Duration::from_millis(LEADER_WAIT_MS_MAX);
/// How long one question to the leader may take.
const ANSWER_MAX: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

struct WaitingRead {
    deadline: Instant,
    reply: oneshot::Sender<Result<(), StoreError>>,
}

/// Where reads wait.
#[derive(Clone)]
pub(crate) struct ReadBarrier(mpsc::Sender<WaitingRead>);

impl ReadBarrier {
    /// Starts the task that asks for all reads of a node, and the probe for its readiness.
    pub(crate) fn start<E: Replica>(member: Arc<Member<E>>) -> Self {
        let (reads, mut queue) = mpsc::channel::<WaitingRead>(WAITING_MAX);
        let probe = Self(reads.clone());
        tokio::spawn(member.stopping.clone().run_until_cancelled_owned(async move {
            loop {
                // Its outcome is noted with those of all reads.
                let _ = probe.wait().await;
                tokio::time::sleep(PROBE_EVERY).await;
            }
        }));
        tokio::spawn(async move {
            let mut waiting = Vec::new();
            while !waiting.is_empty() || queue.recv_many(&mut waiting, WAITING_MAX).await > 0 {
                let room = WAITING_MAX.saturating_sub(waiting.len());
                waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(room));
                // A round that is cut too short would never succeed.
                let least = Instant::now() + ANSWER_MAX;
                let settled = member.settle(waiting.first().map_or(least, |oldest| oldest.deadline.max(least))).await;
                member.readiness.note(&settled);
                // After a failure, reads that came later have the rest of their time.
                let (now, is_final) = (Instant::now(), settled.is_ok() || member.impediment().is_some());
                for read in waiting.extract_if(.., |read| is_final || read.deadline <= now + ANSWER_MAX) {
                    // A reader that went away does not need it.
                    let _ = read.reply.send(settled.clone());
                }
            }
        });
        Self(reads)
    }

    /// Waits until this node has applied all that was committed before the call.
    pub(crate) async fn pass(&self) -> Result<(), StoreError> {
        if mutant::is("reads-without-a-barrier") { Ok(()) } else { self.wait().await }
    }

    async fn wait(&self) -> Result<(), StoreError> {
        let (reply, settled) = oneshot::channel();
        self.0.try_send(WaitingRead { deadline: Instant::now() + WAIT_MAX, reply }).map_err(|_| Reason::ReadQueueFull)?;
        settled.await.unwrap_or(Err(Reason::ShuttingDown.into()))
    }
}

impl<E: Replica> Member<E> {
    async fn settle(&self, deadline: Instant) -> Result<(), StoreError> {
        let may_serve = || self.impediment().map_or(Ok(()), |reason| Err(StoreError::from(reason)));
        let (mut leader, mut writer) = (self.leader.subscribe(), self.writer.subscribe());
        let committed = loop {
            may_serve()?;
            let at = leader.borrow_and_update().clone();
            writer.mark_unchanged();
            let asked = async {
                match at {
                    Leader::Here(_) => timeout_at(deadline, self.read_index()).await.ok()?,
                    Leader::There { id, url, .. } => timeout_at(deadline, self.ask_read_index(id, &url)).await.ok()?,
                    Leader::None => None,
                }
            };
            tokio::select! {
                biased;
                committed = asked => if let Some(committed) = committed { break committed },
                // The former leader may never answer.
                _ = leader.changed() => continue,
            }
            if Instant::now() >= deadline {
                return Err(self.refusal());
            }
            tokio::select! {
                _ = leader.changed() => {}
                _ = writer.changed() => {}
                () = tokio::time::sleep(RETRY_PAUSE) => {}
            }
        };
        let mut applied = self.state.applied();
        timeout_at(deadline, applied.wait_for(|applied| *applied >= committed)).await.map(drop).map_err(|_| Reason::NodeBehind)?;
        // One of those entries may have been passed over.
        may_serve()
    }

    async fn ask_read_index(&self, id: u64, url: &str) -> Option<u64> {
        let asked = self.peers.call(id, url, Purpose::Control, READ_INDEX, Bytes::new());
        let answer = tokio::time::timeout(ANSWER_MAX, asked).await.ok()?.ok()?;
        let committed = (&mut &answer.body[..]).take_varint().ok()?;
        (answer.kind == READ_INDEX && committed > 0).then_some(committed)
    }

    /// Has a majority confirm that this node leads. Gives its writer, and how many entries are committed.
    pub(super) async fn confirm_lead(&self) -> Option<(Arc<Writer<E>>, u64)> {
        // Without a writer, entries of earlier leaders may not be applied yet.
        let writer = self.own_writer()?;
        let linearizer = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
        Some((writer, linearizer.read_log_id().index() + 1))
    }

    /// How many entries are committed, and what has expired by now is among them. `None` where this node does not lead.
    pub(super) async fn read_index(&self) -> Option<u64> {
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
