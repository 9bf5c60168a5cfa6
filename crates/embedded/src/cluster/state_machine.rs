//! The state machine of Raft: applies committed entries to this node's engine, in their order and nowhere else.

use std::{io, sync::Arc};

use futures_util::{Stream, StreamExt as _};
use kvstore_storage::{EngineError, Position};
use kvstore_types::Timestamp;
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    codec::{CLUSTER_NAME, MEMBERSHIP_NAME, cluster_number, decode_cluster_number, decode_stored_membership, encode_stored_membership},
    passed_over::PassedOver,
    proposals::Proposals,
    raft_types::{Entry, LogId, SnapshotMeta, StoredMembership, Types, entry_id, record_id},
    replica::Replica,
    snapshot::{Snapshot, SnapshotData, Snapshots},
    term_starts,
};
use crate::{
    log::{change_feed::ChangeFeed, commit_record::CommitRecord, wal::LogOffset},
    mutant,
};

/// This node's part in Raft.
pub(crate) type Raft = openraft::Raft<Types, StateMachine>;

const NEVER: Timestamp = Timestamp::from_micros(i64::MAX);

/// Cheap to clone; clones are the same state.
#[derive(Clone)]
pub(crate) struct StateMachine(Arc<Shared>);

struct Shared {
    replica: Arc<dyn Replica>,
    snapshots: Snapshots,
    feed: Arc<ChangeFeed>,
    proposals: Arc<Proposals>,
    passed_over: Arc<PassedOver>,
    membership: Mutex<StoredMembership>,
    /// How many entries are applied.
    applied: watch::Sender<u64>,
    /// Why nothing can be applied any more, if that is so.
    failure: watch::Sender<Option<String>>,
    /// When the next entry expires that readers still see, in microseconds.
    next_expiry: Mutex<Timestamp>,
    /// How many entries are applied, and the position after them, of one moment.
    reached: Mutex<(u64, Position)>,
    /// The number of an entry that was passed over, until the data is known to be that of the other nodes (`divergence.rs`).
    doubt: Mutex<Option<u64>>,
}

impl StateMachine {
    /// # Errors
    /// What the engine keeps of the cluster can't be read.
    pub(crate) fn new(
        replica: Arc<dyn Replica>,
        feed: Arc<ChangeFeed>,
        proposals: Arc<Proposals>,
        passed_over: &Arc<PassedOver>,
    ) -> Result<Self, EngineError> {
        passed_over.load(&*replica)?;
        let membership = replica.meta(MEMBERSHIP_NAME)?.map(|bytes| decode_stored_membership(&bytes)).transpose()?.unwrap_or_default();
        if let Some(number) = replica.meta(CLUSTER_NAME)? {
            feed.belongs_to(decode_cluster_number(&number)?);
        }
        let (applied, failure) = (watch::Sender::new(replica.applied().number), watch::Sender::new(None));
        let next_expiry = Mutex::new(next_expiry(&*replica)?);
        Ok(Self(Arc::new(Shared {
            snapshots: Snapshots::new(Arc::clone(&replica)),
            reached: Mutex::new((replica.applied().number, replica.position())),
            // It is not kept whether a later entry fitted.
            doubt: Mutex::new(passed_over.last().map(|index| index + 1)),
            replica,
            feed,
            proposals,
            passed_over: Arc::clone(passed_over),
            membership: Mutex::new(membership),
            applied,
            failure,
            next_expiry,
        })))
    }

    /// How many entries are applied.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.0.applied.subscribe()
    }

    /// How many entries are applied, and the position after them.
    pub(crate) fn reached(&self) -> (u64, Position) {
        *self.0.reached.lock()
    }

    /// Whether an entry was passed over, and the data may differ from that of the other nodes.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.0.doubt.lock().is_some() && !mutant::is("starts-with-a-hole")
    }

    /// Notes that another node had the same position after so many entries.
    pub(crate) fn end_doubt(&self, applied: u64) {
        self.0.doubt.lock().take_if(|passed_over| *passed_over <= applied);
    }

    /// Why nothing can be applied any more, once that is so.
    pub(crate) fn failure(&self) -> watch::Receiver<Option<String>> {
        self.0.failure.subscribe()
    }

    /// Notes that this node can't go on.
    pub(crate) fn fail(&self, reason: String) {
        self.0.failure.send_if_modified(|known| {
            let is_first = known.is_none();
            if is_first {
                *known = Some(reason);
            }
            is_first
        });
    }

    /// When the next entry expires that readers still see.
    pub(crate) fn next_expiry(&self) -> Timestamp {
        *self.0.next_expiry.lock()
    }

    /// Applies entries that nobody else may have: of a node that goes on alone.
    pub(crate) fn apply_all(&self, entries: &[Entry]) -> Result<(), EngineError> {
        entries.iter().try_for_each(|entry| self.0.apply(entry))
    }

    /// The membership that is applied.
    pub(crate) fn membership(&self) -> StoredMembership {
        self.0.membership.lock().clone()
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: entry_id(self.0.replica.applied()), last_membership: self.0.membership.lock().clone() }
    }
}

fn next_expiry(replica: &dyn Replica) -> Result<Timestamp, EngineError> {
    Ok(replica.next_expiry(replica.position().stamp)?.unwrap_or(NEVER))
}

impl Shared {
    fn apply(&self, entry: &Entry) -> Result<(), EngineError> {
        let (id, term) = (record_id(&entry.log_id), entry.log_id.leader_id.term);
        self.proposals.reached(term);
        let before = self.replica.position();
        match &entry.payload {
            EntryPayload::Normal(proposal) if proposal.evaluated_on == before => {
                if mutant::is("leader-misses-a-change") && self.proposals.is_waiting() && id.number % 100 == 0 {
                    self.replica.apply_next(id, &CommitRecord { keys: Vec::new(), ..(*proposal.record).clone() })?;
                } else {
                    self.replica.apply_next(id, &proposal.record)?;
                }
                self.feed.publish(id, &proposal.record, LogOffset::default());
                // The leader was at the same position.
                *self.doubt.lock() = None;
            }
            payload => {
                let mut unchanged = self.replica.unchanged();
                // No term begins with data.
                unchanged.meta.extend(term_starts::with_entry(&*self.replica, &entry.log_id)?);
                if let EntryPayload::Membership(membership) = payload {
                    let stored = StoredMembership::new(Some(entry.log_id), membership.clone());
                    unchanged.meta.push((MEMBERSHIP_NAME.to_owned(), encode_stored_membership(&stored)));
                    if self.replica.meta(CLUSTER_NAME)?.is_none() {
                        let number = cluster_number(membership.voter_ids());
                        unchanged.meta.push((CLUSTER_NAME.to_owned(), number.to_be_bytes().to_vec()));
                        self.feed.belongs_to(number);
                    }
                    *self.membership.lock() = stored;
                } else if let EntryPayload::Normal(proposal) = payload {
                    unchanged.meta.push(self.passed_over.add(entry.log_id.index));
                    *self.doubt.lock() = Some(id.number);
                    metrics::counter!("kvstore_cluster_misplaced_total").increment(1);
                    tracing::error!(index = entry.log_id.index, term, %proposal, "an entry of the cluster's log was decided on another state, and changes nothing");
                }
                self.replica.apply_next(id, &unchanged)?;
                self.feed.publish(id, &unchanged, LogOffset::default());
            }
        }
        self.follow_expiry(entry)?;
        *self.reached.lock() = (id.number, self.replica.position());
        self.applied.send_replace(id.number);
        if let EntryPayload::Normal(proposal) = &entry.payload {
            self.proposals.decided(term, proposal.evaluated_on, proposal.evaluated_on == before);
        }
        Ok(())
    }

    fn follow_expiry(&self, entry: &Entry) -> Result<(), EngineError> {
        let mut next = self.next_expiry.lock();
        if self.replica.position().stamp >= *next {
            *next = next_expiry(&*self.replica)?;
        } else if let EntryPayload::Normal(proposal) = &entry.payload {
            *next = (*next).min(proposal.record.first_expiry().unwrap_or(NEVER));
        }
        Ok(())
    }
}

fn failed(error: &EngineError) -> io::Error {
    io::Error::other(error.to_string())
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let SnapshotMeta { last_log_id, last_membership } = self.meta();
        Ok((last_log_id, last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            // It may wait for the disk.
            tokio::task::block_in_place(|| self.0.apply(&entry)).map_err(|error| {
                self.fail(error.to_string());
                failed(&error)
            })?;
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        let shared = &self.0;
        tokio::task::block_in_place(|| match snapshot {
            SnapshotData::Received(copy) => shared.replica.install(&copy.path).map_err(|error| failed(&error)),
            SnapshotData::Live(node) => shared.replica.install(&node.copy()?.path).map_err(|error| failed(&error)),
        })?;
        *shared.membership.lock() = meta.last_membership.clone();
        *shared.next_expiry.lock() = next_expiry(&*shared.replica).map_err(|error| failed(&error))?;
        shared.proposals.replaced();
        shared.feed.restart(shared.replica.applied());
        if let Some(number) = shared.replica.meta(CLUSTER_NAME).map_err(|error| failed(&error))? {
            shared.feed.belongs_to(decode_cluster_number(&number).map_err(io::Error::other)?);
        }
        *shared.reached.lock() = (shared.replica.applied().number, shared.replica.position());
        *shared.doubt.lock() = None;
        shared.applied.send_replace(shared.replica.applied().number);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let meta = self.meta();
        Ok(meta.last_log_id.is_some().then(|| Snapshot { meta, snapshot: SnapshotData::Live(self.0.snapshots.clone()) }))
    }
}

/// A snapshot is what the state is: its files are made once another node needs them.
impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        Ok(Snapshot { meta: self.meta(), snapshot: SnapshotData::Live(self.0.snapshots.clone()) })
    }
}
