//! Defines `TransactionView`, which holds a transaction's read set and write set in memory. It
//! checks the caller's permissions on every access, and it is finally converted into the batch that
//! commits the transaction.

mod clock;
mod cost;
mod names;
mod part_state;
mod parts;
mod publishing;
mod store_reads;
mod validation;

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use bytes::Bytes;
use foldhash::{HashMap, HashMapExt, HashSet};
use kvstore_storage::{
    Budget, RejectionReason, Reservation, ReservedRead, Store, StoreError, StoreSnapshot,
    TimeLimits,
};
use kvstore_types::{
    Consistency, Entry, ForwardId, Key, MediaType, Projection, Receipt, Revision, Timestamp, Ttl,
    WriteBatch,
    limits::{
        BATCH_ITEMS_MAX, INLINE_VALUE_BYTES_MAX, ITEM_OVERHEAD_BYTES, TRANSACTION_ITEMS_MAX,
        TRANSACTION_KEYS_MAX,
    },
};
use smallvec::SmallVec;
use tokio::runtime::Handle;

use self::part_state::PartState;
use super::{
    next_step::AttemptOutcome,
    slot::{BufferedWrite, KeySlot, ReadDependency, TransactionValue},
    undo_log::UndoLog,
    view_error::ViewError,
};
use crate::{
    Caller, CollectionSettings, DeletionAudit, LongName, Permission, ServiceError,
    change_feed::messages,
    collections::{CheckedPages, SharedPages, is_paged_head, is_part},
    limits::UNRESERVED_BYTES_MAX,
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
    /// Whether the job may have seen the pending writes of an earlier job in its group.
    may_see_others: bool,
}

/// The changes that the jobs of a group have made to their view.
pub(super) struct PendingCommit {
    /// `None` if there is nothing to commit or validate.
    pub(super) batch: Option<WriteBatch>,
    /// The keys that changed while the jobs ran.
    pub(super) torn: HashSet<Key>,
    pub(super) has_read_parts: bool,
    pub(super) may_be_stale: bool,
    pub(super) needs_own_commit: bool,
    /// The pages that are worth passing on to the next group.
    pub(super) pages: CheckedPages,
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
    /// The number of the running job. `usage`, `started` and `time_limit` belong to that job.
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
    /// The names to store with those of these keys that are written.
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

    /// Returns a declared key with these bytes if it is next in order, which saves building it again.
    pub fn next_key(&self, bytes: &[u8]) -> Option<Key> {
        let has_bytes =
            |index| self.slots.get(index).filter(|slot: &&KeySlot| slot.key.as_bytes() == bytes);
        let slot = has_bytes(self.last_slot + 1).or_else(|| has_bytes(self.last_slot));
        slot.map(|slot| slot.key.clone())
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
        let unchanged = slot.entry().filter(|_| slot.change.is_none());
        Ok(Some(unchanged.map_or(content.bytes.len() as u64, |entry| entry.header.value_len)))
    }

    /// Returns whether a key exists, if the caller has `permission` for it. Write permission can be
    /// enough, because a conditional write reveals the same information without read permission.
    pub fn contains(&mut self, key: &Key, permission: Permission) -> Result<bool, ViewError> {
        self.caller.check_key(permission, key)?;
        Ok(self.read_value(key, Projection::Header, ReadDependency::Presence)?.is_some())
    }

    /// Returns the TTL of a key that is about to be written, or `None` if the key does not exist.
    pub fn ttl_before_write(&mut self, key: &Key) -> Result<Option<Option<Ttl>>, ViewError> {
        self.caller.check_key(Permission::Write, key)?;
        let content = self.read_value(key, Projection::Header, ReadDependency::Revision)?;
        Ok(content.map(|content| content.ttl))
    }

    /// Returns whether a key still has `revision`, or still does not exist if `revision` is `None`.
    pub fn is_unchanged(
        &mut self,
        key: &Key,
        revision: Option<Revision>,
    ) -> Result<bool, ViewError> {
        self.get(key, Projection::Header)?;
        let (_, slot) = self.slot(key)?;
        Ok(slot.change.is_none() && slot.entry().map(|entry| entry.header.revision) == revision)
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
            self.slot(key)?.1.mark_as_valid_json();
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
        self.change(key, None)
    }

    /// Logs a bulk delete after the commit, because only then is its revision known.
    pub fn audit_on_commit(&mut self, audit: DeletionAudit) {
        // An undo reverses the whole commit, so other transactions must not share it.
        self.needs_own_commit = true;
        self.usage.audits.push(audit);
    }

    /// Reserves memory for data that the transaction builds.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted. The error is permanent if this transaction needs
    /// most of the budget, because a retry would fail too.
    pub fn reserve(&mut self, bytes: usize) -> Result<Reservation, ServiceError> {
        self.resources.budget.reserve(bytes as u64).ok_or_else(|| {
            self.needs_own_commit = true;
            let limit = self.resources.budget.limit() / 2;
            let is_too_large = (self.bytes_read()
                + self.written_bytes
                + self.slots.len() * ITEM_OVERHEAD_BYTES
                + bytes) as u64
                > limit;
            if is_too_large {
                StoreError::TooLarge { limit }.into()
            } else {
                RejectionReason::MemoryFull.into()
            }
        })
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
        let (savepoint, written) = (self.undo_log.begin(), (self.written_bytes, self.written_keys));
        let result = step(self);

        if result.is_ok() {
            self.undo_log.release(savepoint, &mut self.slots);
        } else {
            self.undo_log.roll_back(savepoint, &mut self.slots);
            (self.written_bytes, self.written_keys) = written;
            self.parts.pages.clear();
        }
        result
    }

    /// Adds a key whose entry will be inserted later. Returns `false` if the view already has it.
    pub(super) fn declare(&mut self, key: &Key) -> bool {
        self.slots.len() == self.find_or_add(key)
    }

    /// Records the stored entry for a key.
    pub(super) fn insert(&mut self, key: &Key, entry: Option<Entry>) {
        entry.iter().for_each(|entry| self.advance_time(entry.header.updated_at));
        self.parts.has_paged_heads |= entry.as_ref().is_some_and(is_paged_entry);
        let index = self.find_or_add(key);
        if let Some(slot) = self.slots.get_mut(index) {
            slot.stored = Some(entry);
        }
    }

    pub(super) fn insert_all(&mut self, keys: &[Key], read: ReservedRead<Vec<Option<Entry>>>) {
        keys.iter().zip(read.value).for_each(|(key, entry)| self.insert(key, entry));
        self.reservations.push(read.reservation);
    }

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

    fn slot(&mut self, key: &Key) -> Result<(usize, &mut KeySlot), ViewError> {
        if self.slots.len() >= TRANSACTION_KEYS_MAX && self.index_of(key).is_none() {
            self.needs_own_commit = true;
            return Err(ViewError::TooManyKeys);
        }
        let index = self.find_or_add(key);
        let slot = self.slots.get_mut(index).ok_or(ViewError::TooManyKeys)?;
        let last_job = std::mem::replace(&mut slot.last_job, self.job);
        if last_job != self.job && !messages::is_reserved(key.as_str()) && !is_part(key.as_str()) {
            self.usage.may_see_others |= last_job != 0;
            self.usage.keys.push(key.clone());
        }
        Ok((index, slot))
    }

    /// Checks that a value or an element of a collection does not exceed `max_value_bytes`.
    ///
    /// # Errors
    /// Fails if it is too large.
    pub const fn check_value_size(&self, bytes: usize) -> Result<(), ServiceError> {
        let limit = self.resources.value_bytes_max;
        if bytes > limit {
            Err(ServiceError::ValueTooLarge { bytes, limit, item: None })
        } else {
            Ok(())
        }
    }

    /// Checks the size of a new value and reserves memory for it.
    fn admit(&mut self, value: Bytes) -> Result<Bytes, ServiceError> {
        self.check_value_size(value.len())?;
        self.reserve_if_large(value)
    }

    fn reserve_if_large(&mut self, value: Bytes) -> Result<Bytes, ServiceError> {
        let bytes = value.len();
        Ok(if bytes > INLINE_VALUE_BYTES_MAX { self.reserve(bytes)?.attach(value) } else { value })
    }

    /// Charges the memory budget for a slot that admission control has not reserved memory for,
    /// such as an undeclared key or a part. A large value is not counted here, because it has its
    /// own reservation.
    fn charge_slot(&mut self, key: &Key, value: Option<&Bytes>) -> Result<(), ServiceError> {
        let value_bytes = value.map(Bytes::len).filter(|bytes| *bytes <= INLINE_VALUE_BYTES_MAX);
        self.unreserved_bytes +=
            ITEM_OVERHEAD_BYTES.max(key.as_bytes().len()) + value_bytes.unwrap_or(0);
        if self.unreserved_bytes >= UNRESERVED_BYTES_MAX {
            let reservation = self.reserve(self.unreserved_bytes)?;
            self.reservations.push(reservation);
            self.unreserved_bytes = 0;
        }
        Ok(())
    }

    fn find_slot(&self, key: &Key) -> Option<&KeySlot> {
        self.slots.get(self.index_of(key)?)
    }

    fn index_of(&self, key: &Key) -> Option<usize> {
        let is_first = || self.slots.first().is_some_and(|slot| slot.key == *key);
        self.slot_indexes.get(key).copied().or_else(|| is_first().then_some(0))
    }

    #[inline]
    fn find_or_add(&mut self, key: &Key) -> usize {
        let has_key = |index| self.slots.get(index).is_some_and(|slot: &KeySlot| slot.key == *key);
        self.last_slot = match self.last_slot {
            last if has_key(last) => last,
            last if has_key(last + 1) => last + 1,
            _ => self.index_of(key).unwrap_or_else(|| self.add_slot(key)),
        };
        self.last_slot
    }

    #[inline(never)]
    fn add_slot(&mut self, key: &Key) -> usize {
        if !self.slots.is_empty() {
            self.slot_indexes.insert(key.clone(), self.slots.len());
        }
        self.slots.push(KeySlot::new(key.clone(), None));
        self.slots.len() - 1
    }

    fn change(&mut self, key: &Key, change: BufferedWrite) -> Result<(), ViewError> {
        if self.slots.len() >= BATCH_ITEMS_MAX && self.find_slot(key).is_none() {
            self.charge_slot(key, None)?;
        }
        let (written_bytes, limit) = (self.written_bytes, self.resources.written_bytes_max);
        let (index, slot) = self.slot(key)?;
        let written_bytes =
            written_bytes - bytes_of(slot.change.as_ref()) + bytes_of(Some(&change));
        let written_keys = usize::from(slot.change.is_none()) + self.written_keys;
        if written_keys > TRANSACTION_ITEMS_MAX {
            self.needs_own_commit = true;
            return Err(ViewError::TooManyKeys);
        }
        if written_bytes > limit {
            self.needs_own_commit = true;
            return Err(ViewError::TooManyBytes(limit));
        }
        (self.written_bytes, self.written_keys) = (written_bytes, written_keys);
        self.usage.writes += 1;
        self.undo_log.replace(&mut self.slots, index, change);
        Ok(())
    }
}

fn bytes_of(change: Option<&BufferedWrite>) -> usize {
    change.and_then(Option::as_ref).map_or(0, |content| content.bytes.len())
}

fn is_paged_entry(entry: &Entry) -> bool {
    is_paged_head(entry.media_type.as_ref(), entry.value.as_deref().unwrap_or_default())
}
