//! The Raft state machine. It applies committed entries to this node's engine in log order, and no
//! other code does so.
//!
//! Each data entry names the *position* (revision and timestamp) at which the leader evaluated it.
//! If this node is at a different position, it has *diverged*. It then skips that entry and all
//! later ones, but reports no error to Raft. A background task raises the alarm.
//!
//! Applying an entry also tells waiting writes their outcome. `proposals` tracks the entry that
//! this node has proposed as the leader, and `receipts` tracks the requests that it has forwarded.

use std::{
    io,
    sync::{Arc, OnceLock},
};

use futures_util::{Stream, StreamExt as _};
use kvstore_embedded::{
    ChangeFeed,
    replication::{CommitRecord, LogOffset, Replica, mutant},
};
use kvstore_storage::{EngineError, Position, RecordId};
use kvstore_types::{DecodeError, Timestamp, encoding::Reader as _};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    codec::{
        CLUSTER_NUMBER_META_KEY, MEMBERSHIP_META_KEY, cluster_number, decode_cluster_number,
        decode_stored_membership, encode_stored_membership,
    },
    proposals::ProposalTracker,
    raft_types::{
        LogId, Membership, RaftLogEntry, SnapshotMeta, StoredMembership, Types, entry_id, record_id,
    },
    receipts::ReceiptTracker,
    term_starts,
};
use crate::{
    features::{ClusterFeature, EnabledFeatures, FEATURES},
    snapshot::{RaftSnapshot, SnapshotData, SnapshotManager},
};

/// This node's Raft instance.
pub(crate) type Raft = openraft::Raft<Types, StateMachine>;

const NEVER: Timestamp = Timestamp::from_micros(i64::MAX);

/// A cheaply cloneable handle to the state machine.
#[derive(Clone)]
pub(crate) struct StateMachine(Arc<StateMachineInner>);

struct StateMachineInner {
    replica: Arc<dyn Replica>,
    snapshots: SnapshotManager,
    feed: Arc<ChangeFeed>,
    proposals: Arc<ProposalTracker>,
    receipts: ReceiptTracker,
    membership: Mutex<StoredMembership>,
    /// The number of applied entries.
    applied: watch::Sender<u64>,
    /// The error that stopped the state machine, if any.
    failure: watch::Sender<Option<String>>,
    /// The earliest expiration time of any key that is still visible to readers.
    next_expiry: Mutex<Timestamp>,
    /// The number of applied entries and the resulting position, updated together.
    applied_position: Mutex<(u64, Position)>,
    /// The index of the first entry that the leader evaluated against a different state. Neither
    /// this entry nor any later one is applied.
    diverged_at: OnceLock<u64>,
    features: Arc<EnabledFeatures>,
}

impl StateMachine {
    /// # Errors
    /// Fails if the cluster metadata cannot be read from the engine.
    pub(crate) fn new(
        replica: Arc<dyn Replica>,
        feed: Arc<ChangeFeed>,
        proposals: Arc<ProposalTracker>,
    ) -> Result<Self, EngineError> {
        hide_skipped_entries(&*replica, &feed)?;

        // This random ID marks the requests that this process forwards to the leader.
        let sender = getrandom::u64().map_err(|error| EngineError::Read(error.to_string()))?;
        let inner = StateMachineInner {
            receipts: ReceiptTracker::new(sender),
            membership: Default::default(),
            snapshots: SnapshotManager::new(Arc::clone(&replica)),
            replica,
            feed,
            proposals,
            applied: Default::default(),
            failure: Default::default(),
            next_expiry: Default::default(),
            applied_position: Default::default(),
            diverged_at: Default::default(),
            features: Default::default(),
        };

        inner.load()?;
        Ok(Self(Arc::new(inner)))
    }

    pub(crate) fn receipts(&self) -> &ReceiptTracker {
        &self.0.receipts
    }

    /// Returns a receiver for the number of applied entries.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.0.applied.subscribe()
    }

    /// Returns the number of applied entries and the resulting position.
    pub(crate) fn applied_position(&self) -> (u64, Position) {
        *self.0.applied_position.lock()
    }

    /// Returns the index of the entry at which this node diverged and stopped applying its log, if
    /// it did.
    pub(crate) fn diverged_at(&self) -> Option<u64> {
        self.0.diverged_at.get().copied()
    }

    pub(crate) fn features(&self) -> &Arc<EnabledFeatures> {
        &self.0.features
    }

    /// Returns a receiver for the error that stops the state machine.
    pub(crate) fn failure(&self) -> watch::Receiver<Option<String>> {
        self.0.failure.subscribe()
    }

    /// Records a fatal error. Only the first error is kept.
    pub(crate) fn fail(&self, reason: String) {
        self.0.failure.send_modify(|failure| *failure = failure.take().or(Some(reason)));
    }

    /// Returns the earliest expiration time of any key that is still visible to readers.
    pub(crate) fn next_expiry(&self) -> Timestamp {
        *self.0.next_expiry.lock()
    }

    /// Applies entries without going through Raft. A node uses this at startup for its committed
    /// entries. After a permanent loss of quorum, `recover_cluster` also uses it for entries that
    /// other nodes may not have.
    pub(crate) fn apply_all(&self, entries: &[RaftLogEntry]) -> Result<(), EngineError> {
        entries.iter().try_for_each(|entry| self.0.apply(entry))
    }

    /// Returns the last applied membership.
    pub(crate) fn membership(&self) -> StoredMembership {
        self.0.membership.lock().clone()
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: entry_id(self.0.replica.applied()),
            last_membership: self.0.membership.lock().clone(),
        }
    }
}

/// A data directory from an earlier version may list entries that were skipped because of a state
/// mismatch. Watchers must not see those entries as changes.
fn hide_skipped_entries(replica: &dyn Replica, feed: &ChangeFeed) -> Result<(), EngineError> {
    let Some(skipped) = replica.meta("passed-over")? else { return Ok(()) };

    if let Some(end) = end_of_skipped_entries(&skipped)? {
        feed.invalidate_until(end);
    }
    Ok(())
}

/// Returns the record number of the last entry in an encoded list of log indexes, or `None` if the
/// list is empty. Indexes start at 0 and record numbers at 1, so the number is the index plus one.
fn end_of_skipped_entries(mut indexes: &[u8]) -> Result<Option<u64>, DecodeError> {
    let mut end = None;
    while !indexes.is_empty() {
        let index = indexes.take_varint()?;
        end = Some(index.checked_add(1).ok_or(DecodeError::OutOfRange)?);
    }
    Ok(end)
}

fn next_expiry(replica: &dyn Replica) -> Result<Timestamp, EngineError> {
    Ok(replica.next_expiry(replica.position().stamp)?.unwrap_or(NEVER))
}

impl StateMachineInner {
    /// Loads the state from the engine after startup or after a snapshot is installed.
    fn load(&self) -> Result<(), EngineError> {
        if let Some(number) = self.replica.meta(CLUSTER_NUMBER_META_KEY)? {
            self.feed.set_store_id(decode_cluster_number(&number)?);
        }
        for feature in FEATURES {
            if self.replica.meta(feature.meta_key)?.is_some() {
                self.enable(feature)?;
            }
        }

        // A node that has not joined a cluster has no membership.
        let membership = match self.replica.meta(MEMBERSHIP_META_KEY)? {
            Some(bytes) => decode_stored_membership(&bytes)?,
            None => StoredMembership::default(),
        };
        *self.membership.lock() = membership;

        *self.next_expiry.lock() = next_expiry(&*self.replica)?;
        self.publish(self.replica.applied().number);
        Ok(())
    }

    fn enable(&self, feature: &ClusterFeature) -> Result<(), EngineError> {
        self.replica.allow_feature(feature.data)?;
        self.features.insert(feature);
        Ok(())
    }

    /// Announces the number of applied entries to status reports and waiting requests. Record
    /// numbers start at 1, so that number equals the number of the last applied record.
    fn publish(&self, applied: u64) {
        *self.applied_position.lock() = (applied, self.replica.position());
        self.applied.send_replace(applied);
    }

    fn apply(&self, entry: &RaftLogEntry) -> Result<(), EngineError> {
        self.detect_divergence(entry);
        if self.diverged_at.get().is_some() {
            self.proposals.abandon();
            self.receipts.abandon("this node has diverged");
            return Ok(());
        }

        let term = entry.log_id.leader_id.term;
        self.proposals.reached_term(term);
        self.receipts.reached_term(term);

        let id = record_id(&entry.log_id);
        match &entry.payload {
            EntryPayload::Normal(proposal) => self.apply_record(id, &proposal.record)?,
            EntryPayload::Blank | EntryPayload::Membership(_) => {
                self.apply_raft_entry(id, entry)?
            }
        }
        self.update_next_expiry(entry)?;

        self.publish(id.number);
        if matches!(entry.payload, EntryPayload::Normal(_)) {
            self.proposals.applied(term);
        }
        Ok(())
    }

    /// Sets `diverged_at` if `entry` is the first that the leader evaluated against another state.
    fn detect_divergence(&self, entry: &RaftLogEntry) {
        let EntryPayload::Normal(proposal) = &entry.payload else { return };
        if proposal.evaluated_on == self.replica.position() {
            return;
        }

        let is_first = self.diverged_at.set(entry.log_id.index).is_ok();
        if is_first {
            metrics::counter!("kvstore_cluster_misplaced_total").increment(1);
        }
    }

    /// Applies the changes of a commit group, and reports them to watchers and waiting requests.
    fn apply_record(&self, id: RecordId, record: &Arc<CommitRecord>) -> Result<(), EngineError> {
        for feature in FEATURES {
            if record.meta.iter().any(|(name, _)| name == feature.meta_key) {
                self.enable(feature)?;
            }
        }

        // A mutant is a deliberate bug that a test enables to prove that the checks detect it.
        let mutant_drops_keys = mutant::is_enabled("leader-misses-a-change")
            && self.proposals.is_waiting()
            && id.number.is_multiple_of(100);
        if mutant_drops_keys {
            let without_keys = CommitRecord { keys: Vec::new(), ..(**record).clone() };
            self.replica.apply_next(id, &without_keys)?;
        } else {
            self.replica.apply_next(id, record)?;
        }

        self.feed.publish(id, record, LogOffset::default());
        self.receipts.applied(record);
        Ok(())
    }

    /// Applies a blank entry or a membership entry as a record that changes only metadata.
    fn apply_raft_entry(&self, id: RecordId, entry: &RaftLogEntry) -> Result<(), EngineError> {
        let mut noop = self.replica.noop_record();
        // The first entry of a term never contains data, so `apply_record` does not need to record
        // the start of a term.
        if let Some(term_starts) = term_starts::meta_update_for(&*self.replica, &entry.log_id)? {
            noop.meta.push(term_starts);
        }
        if let EntryPayload::Membership(membership) = &entry.payload {
            self.adopt_membership(entry.log_id, membership, &mut noop)?;
        }

        self.replica.apply_next(id, &noop)?;
        self.feed.publish(id, &noop, LogOffset::default());
        Ok(())
    }

    /// Makes `membership` the current one, and adds it to the metadata of `record`. The first
    /// membership also determines the cluster number.
    fn adopt_membership(
        &self,
        log_id: LogId,
        membership: &Membership,
        record: &mut CommitRecord,
    ) -> Result<(), EngineError> {
        let stored = StoredMembership::new(Some(log_id), membership.clone());
        record.meta.push((MEMBERSHIP_META_KEY.to_owned(), encode_stored_membership(&stored)));

        if self.replica.meta(CLUSTER_NUMBER_META_KEY)?.is_none() {
            let number = cluster_number(membership.voter_ids());
            record.meta.push((CLUSTER_NUMBER_META_KEY.to_owned(), number.to_be_bytes().to_vec()));
            self.feed.set_store_id(number);
        }

        *self.membership.lock() = stored;
        Ok(())
    }

    /// Keeps `next_expiry` current after `entry`. The engine is only searched once that time has
    /// passed. Until then, only a TTL in `entry` can make the time earlier.
    fn update_next_expiry(&self, entry: &RaftLogEntry) -> Result<(), EngineError> {
        let mut earliest = self.next_expiry.lock();
        if self.replica.position().stamp >= *earliest {
            *earliest = next_expiry(&*self.replica)?;
        } else if let EntryPayload::Normal(proposal) = &entry.payload {
            *earliest = (*earliest).min(proposal.record.first_expiry().unwrap_or(NEVER));
        }
        Ok(())
    }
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

            // Applying an entry may block on the disk.
            if let Err(error) = tokio::task::block_in_place(|| self.0.apply(&entry)) {
                self.fail(error.to_string());
                return Err(io::Error::other(error));
            }

            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        let inner = &self.0;
        tokio::task::block_in_place(|| match snapshot {
            SnapshotData::Received(received) => {
                inner.replica.install(&received.path).map_err(io::Error::other)
            }
            SnapshotData::Live(node) => {
                inner.replica.install(&node.checkpoint()?.path).map_err(io::Error::other)
            }
        })?;

        // The snapshot may cover entries that requests are waiting for, and hides their outcomes.
        inner.proposals.abandon();
        inner.receipts.abandon("this node installed a Raft snapshot while it was waiting");

        inner.feed.restart(inner.replica.applied());
        inner.load().map_err(io::Error::other)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let meta = self.meta();
        if meta.last_log_id.is_none() {
            return Ok(None);
        }
        Ok(Some(RaftSnapshot { meta, snapshot: SnapshotData::Live(self.0.snapshots.clone()) }))
    }
}

/// Building a snapshot only captures metadata. The files are created when another node needs them.
impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        Ok(RaftSnapshot {
            meta: self.meta(),
            snapshot: SnapshotData::Live(self.0.snapshots.clone()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_list_of_skipped_entries_is_an_error() {
        assert_eq!(end_of_skipped_entries(&[]), Ok(None));
        assert_eq!(end_of_skipped_entries(&[0, 5]), Ok(Some(6)));
        assert!(end_of_skipped_entries(&[0, 5, 0x80]).is_err());
    }
}
