//! Applies one committed Raft entry at a time to this node's engine.
//!
//! Each data entry names the *position* (revision and timestamp) at which the leader evaluated it.
//! If this node is at a different position, it has *diverged*. It then skips that entry and all
//! later ones, but reports no error to Raft. A background task raises the alarm.
//!
//! Applying an entry also tells waiting writes their outcome. `proposals` tracks the entry that
//! this node has proposed as the leader, and `receipts` tracks the requests that it has forwarded.

use std::sync::{Arc, OnceLock};

use kvstore_embedded::{
    ChangeFeed,
    replication::{CommitRecord, LogOffset, Replica, deliberate_bug},
};
use kvstore_storage::{EngineError, Position, RecordId};
use kvstore_types::Timestamp;
use openraft::EntryPayload;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    raft::{
        proposals::ProposalTracker, receipts::ReceiptTracker, snapshot::SnapshotManager,
        term_starts,
    },
    raft_types::{
        LogId, Membership, RaftLogEntry, StoredMembership,
        codec::{
            CLUSTER_NUMBER_META_KEY, MEMBERSHIP_META_KEY, cluster_number, decode_cluster_number,
            decode_stored_membership, encode_stored_membership,
        },
        record_id,
    },
};

const NEVER: Timestamp = Timestamp::from_micros(i64::MAX);

pub(super) struct Applier {
    pub(super) replica: Arc<dyn Replica>,
    pub(super) snapshots: SnapshotManager,
    pub(super) feed: Arc<ChangeFeed>,
    pub(super) proposals: Arc<ProposalTracker>,
    pub(super) receipts: ReceiptTracker,
    pub(super) membership: Mutex<StoredMembership>,
    /// The number of applied entries.
    pub(super) applied: watch::Sender<u64>,
    /// The error that stopped the state machine, if any.
    pub(super) failure: watch::Sender<Option<String>>,
    /// The earliest expiration time of any key that is still visible to readers.
    pub(super) next_expiry: Mutex<Timestamp>,
    /// The number of applied entries and the resulting position, updated together.
    pub(super) applied_position: Mutex<(u64, Position)>,
    /// The index of the first entry that the leader evaluated against a different state. Neither
    /// this entry nor any later one is applied.
    pub(super) diverged_at: OnceLock<u64>,
}

impl Applier {
    /// Loads the state from the engine after startup or after a snapshot is installed.
    pub(super) fn load(&self) -> Result<(), EngineError> {
        if let Some(number) = self.replica.meta(CLUSTER_NUMBER_META_KEY)? {
            self.feed.set_store_id(decode_cluster_number(&number)?);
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

    /// Announces the number of applied entries to status reports and waiting requests. Record
    /// numbers start at 1, so that number equals the number of the last applied record.
    fn publish(&self, applied: u64) {
        *self.applied_position.lock() = (applied, self.replica.position());
        self.applied.send_replace(applied);
    }

    pub(super) fn apply(&self, entry: &RaftLogEntry) -> Result<(), EngineError> {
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
        let bug_drops_keys = deliberate_bug::is_enabled("leader-misses-a-change")
            && self.proposals.is_waiting()
            && id.number.is_multiple_of(100);
        if bug_drops_keys {
            let without_keys = CommitRecord { keys: Vec::new(), ..(**record).clone() };
            self.replica.apply_next(id, &without_keys)?;
        } else {
            self.replica.apply_next(id, record)?;
        }

        // The feed finds records in the Raft log by their index, so it needs no file offset.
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

        // While the stored data ends where a cluster was bootstrapped from it, startup expects no
        // Raft log and would not notice its loss. Such a cluster's membership has no log entry.
        let is_bootstrapped = self.membership.lock().log_id().is_none();
        if is_bootstrapped {
            self.replica.flush()?;
        }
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

fn next_expiry(replica: &dyn Replica) -> Result<Timestamp, EngineError> {
    Ok(replica.next_expiry(replica.position().stamp)?.unwrap_or(NEVER))
}
