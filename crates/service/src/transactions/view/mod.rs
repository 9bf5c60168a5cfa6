//! Defines `TransactionView`, which holds a transaction's reads and pending writes in memory until
//! they become the batch that commits it. The submodules implement its operations, starting with
//! `keys.rs`.
//!
//! A *job* is one transaction, and the jobs of a *bundle* run one after another on the same view.
//! Each key has one *slot*, with its stored entry and its pending write. *Declared* keys are loaded
//! before the jobs run, and any other key is read on first use. A *part* is a hidden entry that
//! holds elements of a large collection.

mod blocking;
mod clock;
mod collection_support;
mod cost;
pub(crate) mod error;
mod into_commit;
mod job_notes;
mod key_expiry;
mod key_usage;
mod keys;
mod libraries;
mod listing;
mod memory;
mod names;
mod part_prefetch;
mod part_state;
mod parts;
mod pending_commit;
mod publishing;
mod read_state;
pub(crate) mod slot;
mod slot_table;
mod slots;
mod store_reads;
mod time_check;
mod undeclared_reads;
mod undo_log;
mod validation;

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use kvstore_storage::{Budget, Reservation, Store, StoreSnapshot, TimeLimits};
use kvstore_types::{Consistency, Entry, Key, Revision, Timestamp};
use tokio::runtime::Handle;

pub use self::key_expiry::KeyExpiry;
pub(super) use self::{
    key_usage::KeyUsage,
    pending_commit::PendingCommit,
    read_state::{AwaitedPart, ReadBarrier},
};
use self::{part_state::PartState, slot_table::SlotTable, undo_log::UndoLog};
use super::next_step::AttemptOutcome;
use crate::{
    Caller, CollectionSettings, LongName,
    collections::{SharedPages, is_paged_head},
};

/// The store and the limits that a view works with.
pub(super) struct ViewResources {
    pub(super) store: Arc<dyn Store>,
    pub(super) budget: Budget,
    pub(super) value_bytes_max: usize,
    pub(super) written_bytes_max: usize,
    pub(super) collections: CollectionSettings,
    pub(super) shared_pages: Arc<SharedPages>,
    pub(super) time_limits: &'static TimeLimits,
}

/// The entries that a transaction works on.
pub struct TransactionView {
    resources: ViewResources,

    // The pending writes and their limits.
    /// The total size of the values in pending writes.
    written_bytes: usize,
    written_keys: usize,
    /// The memory of undeclared keys and of parts that has not been reserved yet.
    unreserved_bytes: usize,
    /// The number of Pub/Sub messages that have been published, which gives each a distinct key.
    messages: usize,
    /// Whether a job has a bulk delete, or has reached a limit that applies per transaction.
    needs_own_commit: bool,

    // How the store is read.
    /// Whether the store keeps its data on this node, so that a read may finish without waiting.
    reads_locally: bool,
    /// The consistency of the next read. On a local store, only the first one is linearizable.
    consistency: Consistency,
    /// Whether no read was linearizable, so that only a write can validate the reads.
    pub(super) may_be_stale: bool,
    /// Whether the client has asked a cluster node for its own data, so that nothing is committed.
    is_local_read: bool,
    pub(crate) parts: PartState,
    /// The snapshot that serves all reads except listings of keys, if there is one.
    pub(super) snapshot: Option<Arc<dyn StoreSnapshot>>,
    /// The number of leading slots that were read from one snapshot.
    pub(super) snapshot_slot_count: usize,
    /// The keys that changed between reading their header and reading their value.
    pub(super) torn: Vec<Key>,
    /// Whether `load_undeclared` has added keys since the view was last validated.
    has_undeclared_reads: bool,
    /// Set if the view is on a blocking thread, where it can wait for the store.
    pub(super) runtime: Option<Handle>,
    pub(super) now: Timestamp,

    // The running job.
    /// The job's number, counted from 1. It stays 0 in a read that takes no locks.
    job: usize,
    pub(super) caller: Arc<Caller>,
    /// Why the job must not commit.
    pub(super) interruption: Option<AttemptOutcome>,
    pub(super) usage: KeyUsage,
    started: Option<Instant>,
    time_limit: Option<Instant>,

    // The entries.
    pub(super) reservations: Vec<Reservation>,
    slots: SlotTable,
    undo_log: UndoLog,
    /// The original names of shortened keys. The commit stores a name if its key is written.
    long_names: BTreeMap<Key, LongName>,
}

impl TransactionView {
    #[inline(always)]
    pub(super) fn new(
        resources: ViewResources,
        caller: Arc<Caller>,
        now: Timestamp,
        keys: usize,
    ) -> Self {
        Self {
            resources,
            written_bytes: 0,
            written_keys: 0,
            unreserved_bytes: 0,
            messages: 0,
            reads_locally: false,
            consistency: Consistency::Linearizable,
            may_be_stale: false,
            is_local_read: false,
            parts: PartState::default(),
            snapshot: None,
            started: None,
            needs_own_commit: false,
            caller,
            now,
            runtime: None,
            interruption: None,
            torn: Vec::new(),
            has_undeclared_reads: false,
            snapshot_slot_count: 0,
            job: 0,
            usage: KeyUsage::default(),
            time_limit: None,
            reservations: Vec::new(),
            slots: SlotTable::with_capacity(keys),
            undo_log: UndoLog::default(),
            long_names: BTreeMap::new(),
        }
    }

    /// Returns the store clock, which does not advance during a transaction. It decides what is
    /// visible, whereas `confirmed_time` decides what may be deleted.
    #[must_use]
    pub const fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns the caller whose permissions apply.
    #[must_use]
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns the same caller as [`Self::caller`], for use while the view is borrowed.
    #[must_use]
    pub const fn shared_caller(&self) -> &Arc<Caller> {
        &self.caller
    }

    /// Returns the time at which the transaction must stop because it is delaying others.
    #[must_use]
    pub const fn time_limit(&self) -> Option<Instant> {
        self.time_limit
    }

    /// Returns the time limits of this node.
    #[must_use]
    pub const fn time_limits(&self) -> &'static TimeLimits {
        self.resources.time_limits
    }

    /// Returns when the running transaction or read began.
    pub fn started(&mut self) -> Instant {
        *self.started.get_or_insert_with(Instant::now)
    }

    /// Returns whether the transaction runs on a thread that may block, instead of an async worker.
    #[must_use]
    pub const fn is_on_thread(&self) -> bool {
        self.runtime.is_some()
    }

    /// Runs `step` under a savepoint, and rolls back its writes if it fails. Its reads are still
    /// validated at commit.
    ///
    /// # Errors
    /// Returns the error of `step`.
    pub fn atomically<T, E>(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let savepoint = self.undo_log.begin();
        let written_bytes = self.written_bytes;
        let written_keys = self.written_keys;

        let result = step(self);

        if result.is_ok() {
            self.undo_log.release(savepoint, &mut self.slots);
        } else {
            self.undo_log.roll_back(savepoint, &mut self.slots);
            self.written_bytes = written_bytes;
            self.written_keys = written_keys;
            // The cached pages may contain writes that were rolled back.
            self.parts.pages.clear();
        }
        result
    }

    /// Prepares the view for the next job of its bundle.
    pub(super) fn begin_job(
        &mut self,
        caller: &Arc<Caller>,
        now: Instant,
        time_limit: Option<Instant>,
    ) {
        if !Arc::ptr_eq(&self.caller, caller) {
            self.caller = Arc::clone(caller);
        }

        self.job += 1;
        self.started = Some(now);
        self.time_limit = time_limit;
        self.parts.slow_reads = 0;
    }
}

fn revision_of(entry: Option<&Entry>) -> Option<Revision> {
    entry.map(|entry| entry.header.revision)
}

#[inline]
fn is_paged_entry(entry: &Entry) -> bool {
    is_paged_head(entry.media_type.as_ref(), entry.value.as_deref().unwrap_or_default())
}
