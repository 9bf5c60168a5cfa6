//! Defines `TransactionView`, which holds a transaction's read set and write set in memory. It
//! checks the caller's permissions on every access, and it is finally converted into the batch that
//! commits the transaction.
//!
//! A *job* is one transaction, and the jobs of a *bundle* run one after another on the same view. A
//! *part* is a hidden entry that holds elements of a paged collection.
//!
//! Each key has one *slot*, which holds the stored entry and the pending write. A read returns the
//! pending write if there is one, so a job sees the writes of the earlier jobs in its bundle.
//! Otherwise, the read makes the entry's revision or presence a condition of the commit. *Declared*
//! keys are loaded before the jobs run, and any other key is read on first use.
//!
//! A *read barrier* makes a cluster node's data current before a read. A *message* is a Pub/Sub
//! message, which the commit carries as an entry with its own key.

mod clock;
mod cost;
mod memory;
mod names;
mod part_state;
mod parts;
mod publishing;
mod slots;
mod store_reads;
mod validation;

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use bytes::Bytes;
use foldhash::{HashMap, HashMapExt, HashSet};
use kvstore_storage::{Budget, Reservation, Store, StoreSnapshot, TimeLimits};
use kvstore_types::{
    Consistency, Entry, ForwardId, Key, MediaType, Projection, Receipt, Revision, Timestamp, Ttl,
    WriteBatch,
};
use smallvec::SmallVec;
use tokio::runtime::Handle;

use self::part_state::PartState;
use super::{
    next_step::AttemptOutcome,
    slot::{KeySlot, PendingWrite, ReadDependency, TransactionValue},
    undo_log::UndoLog,
    view_error::ViewError,
};
use crate::{
    Caller, CollectionSettings, DeletionAudit, LongName, Permission,
    collections::{CheckedPages, SharedPages, is_paged_head},
};

/// The keys that one job has used, not counting messages and parts.
#[derive(Default)]
pub(super) struct KeyUsage {
    pub(super) keys: SmallVec<[Key; 2]>,
    /// Whether the job read any key. A job that only overwrites keys cannot conflict.
    pub(super) has_read: bool,
    /// The number of writes, including those that were rolled back.
    pub(super) writes: usize,
    /// Whether all of the job's writes are deletes, pops or trims.
    pub(super) only_removes: bool,
    /// Set if the job has written on behalf of another node.
    pub(super) receipt: Option<(ForwardId, Receipt)>,
    /// The bulk deletes to log if the job commits.
    pub(super) audits: Vec<DeletionAudit>,
    /// Whether the job may have seen the pending writes of an earlier job in its bundle.
    may_see_others: bool,
}

/// The changes that the jobs of a bundle have made to their view.
pub(super) struct PendingCommit {
    /// `None` if there is nothing to commit or validate.
    pub(super) batch: Option<WriteBatch>,
    /// The keys that changed while the jobs ran.
    pub(super) torn: HashSet<Key>,
    pub(super) has_read_parts: bool,
    pub(super) may_be_stale: bool,
    pub(super) needs_own_commit: bool,
    /// The pages that are worth passing on to the next bundle.
    pub(super) pages: CheckedPages,
}

/// Whether and when a key expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyExpiry {
    NoKey,
    Never,
    Expires(Ttl),
}

impl KeyExpiry {
    /// Returns the TTL with which a write keeps this expiry.
    #[must_use]
    pub const fn ttl(self) -> Option<Ttl> {
        match self {
            Self::Expires(ttl) => Some(ttl),
            Self::NoKey | Self::Never => None,
        }
    }
}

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
    /// The total size of the values in pending writes.
    written_bytes: usize,
    written_keys: usize,
    /// The memory of undeclared keys and of parts that has not been reserved yet.
    unreserved_bytes: usize,
    /// The number of messages that have been published, which gives each of them a distinct key.
    messages: usize,
    /// Whether the store keeps its data on this node. Undeclared keys are then read even on an
    /// async worker if they are in memory, and only the first read needs to be linearizable.
    reads_locally: bool,
    consistency: Consistency,
    /// Whether the reads had no read barrier, so that only a write can validate them.
    pub(super) may_be_stale: bool,
    pub(crate) parts: PartState,
    /// The snapshot that serves all reads except listings of keys, if there is one.
    pub(super) snapshot: Option<Arc<dyn StoreSnapshot>>,
    /// Whether a job has a bulk delete, or has reached a limit that applies per transaction.
    needs_own_commit: bool,
    pub(super) caller: Arc<Caller>,
    pub(super) now: Timestamp,
    /// Set if the view is on a blocking thread, in which case undeclared keys are read on first
    /// use.
    pub(super) runtime: Option<Handle>,
    /// Why the running job must not commit.
    pub(super) interruption: Option<AttemptOutcome>,
    /// The keys that changed between reading their header and reading their value.
    pub(super) torn: Vec<Key>,
    /// The number of leading slots that were read from one snapshot.
    pub(super) snapshot_slot_count: usize,
    /// The number of the running job, counted from 1. `usage`, `started` and `time_limit` belong to
    /// that job.
    job: usize,
    pub(super) usage: KeyUsage,
    started: Option<Instant>,
    time_limit: Option<Instant>,
    pub(super) reservations: Vec<Reservation>,
    /// The keys in order of first use, which is also their order in the batch and in the change
    /// feed.
    slots: SmallVec<[KeySlot; 1]>,
    /// The index of each slot but the first, so that a view of one key needs no table.
    slot_indexes: HashMap<Key, usize>,
    /// The slot that was used last. The next access is usually to that slot or the following one.
    last_slot: usize,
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
            parts: PartState::default(),
            snapshot: None,
            started: None,
            needs_own_commit: false,
            caller,
            now,
            runtime: None,
            interruption: None,
            torn: Vec::new(),
            snapshot_slot_count: 0,
            job: 0,
            usage: KeyUsage::default(),
            time_limit: None,
            reservations: Vec::new(),
            slots: SmallVec::with_capacity(keys),
            last_slot: 0,
            slot_indexes: HashMap::with_capacity(keys.saturating_sub(1)),
            undo_log: UndoLog::default(),
            long_names: BTreeMap::new(),
        }
    }

    /// Returns the store clock, which does not advance during a transaction.
    #[must_use]
    pub const fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns the caller whose permissions apply.
    #[must_use]
    pub fn caller(&self) -> &Caller {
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

    /// Reads a key. With [`Projection::Header`], the value's bytes may be omitted.
    pub fn get(
        &mut self,
        key: &Key,
        projection: Projection,
    ) -> Result<Option<TransactionValue>, ViewError> {
        self.caller.check_key(Permission::Read, key)?;
        self.read_value(key, projection, ReadDependency::Revision)
    }

    /// Returns the length of a key's value without reading the value.
    pub fn value_len(&mut self, key: &Key) -> Result<Option<u64>, ViewError> {
        let Some(content) = self.get(key, Projection::Header)? else { return Ok(None) };

        let (_, slot) = self.slot(key)?;
        match slot.entry() {
            Some(entry) if slot.change.is_unchanged() => Ok(Some(entry.header.value_len)),
            _ => Ok(Some(content.bytes.len() as u64)),
        }
    }

    /// Returns whether a key exists, if the caller has `permission` for it. Write permission can be
    /// enough, because a conditional write reveals the same information without read permission.
    pub fn contains(&mut self, key: &Key, permission: Permission) -> Result<bool, ViewError> {
        self.caller.check_key(permission, key)?;
        Ok(self.read_value(key, Projection::Header, ReadDependency::Presence)?.is_some())
    }

    /// Returns the expiry of a key that is about to be written.
    pub fn expiry_before_write(&mut self, key: &Key) -> Result<KeyExpiry, ViewError> {
        self.caller.check_key(Permission::Write, key)?;
        match self.read_value(key, Projection::Header, ReadDependency::Revision)? {
            None => Ok(KeyExpiry::NoKey),
            Some(TransactionValue { ttl: None, .. }) => Ok(KeyExpiry::Never),
            Some(TransactionValue { ttl: Some(ttl), .. }) => Ok(KeyExpiry::Expires(ttl)),
        }
    }

    /// Returns whether a key still has `revision`, or still does not exist if `revision` is `None`.
    pub fn is_unchanged(
        &mut self,
        key: &Key,
        revision: Option<Revision>,
    ) -> Result<bool, ViewError> {
        // This checks the permission, loads the entry, and makes its revision a condition.
        self.get(key, Projection::Header)?;
        let (_, slot) = self.slot(key)?;
        Ok(slot.change.is_unchanged() && revision_of(slot.entry()) == revision)
    }

    /// Stores a value.
    pub fn put(&mut self, key: &Key, content: TransactionValue) -> Result<(), ViewError> {
        self.caller.check_key(Permission::Write, key)?;
        let bytes = self.admit(content.bytes)?;
        self.store_key(key, TransactionValue { bytes, ..content })
    }

    /// Stores a JSON document that is valid if the key's current value is, or if the key is missing.
    /// The commit then does not have to parse it again.
    pub fn put_edited_json(
        &mut self,
        key: &Key,
        bytes: Bytes,
        ttl: Option<Ttl>,
    ) -> Result<(), ViewError> {
        let is_valid = self.find_slot(key).is_some_and(KeySlot::is_missing_or_valid_json);
        self.put(key, TransactionValue { bytes, media_type: Some(MediaType::json()), ttl })?;

        if is_valid {
            let (_, slot) = self.slot(key)?;
            slot.mark_as_valid_json();
        }
        Ok(())
    }

    /// Changes the expiry of a key if it exists.
    pub fn set_ttl(&mut self, key: &Key, ttl: Option<Ttl>) -> Result<(), ViewError> {
        self.caller.check_key(Permission::Write, key)?;
        match self.read_value(key, Projection::Full, ReadDependency::Revision)? {
            Some(content) => self.store_key(key, TransactionValue { ttl, ..content }),
            None => Ok(()),
        }
    }

    /// Deletes a key without reading it.
    pub fn delete(&mut self, key: &Key) -> Result<(), ViewError> {
        self.caller.check_key(Permission::Write, key)?;
        self.change(key, PendingWrite::Delete)
    }

    /// Logs a bulk delete after the commit, because only then is its revision known.
    pub fn audit_on_commit(&mut self, audit: DeletionAudit) {
        // An undo reverses the whole commit, so other transactions must not share it.
        self.needs_own_commit = true;
        self.usage.audits.push(audit);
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

fn is_paged_entry(entry: &Entry) -> bool {
    is_paged_head(entry.media_type.as_ref(), entry.value.as_deref().unwrap_or_default())
}
