//! Defines `TransactionView`, which holds a transaction's read set and write set in memory. It
//! checks the caller's permissions on every access, and it is finally converted into the batch that
//! commits the transaction.

mod clock;
mod names;
mod parts;
mod publishing;
mod store_reads;
mod validation;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Instant,
};

use bytes::Bytes;
use foldhash::{HashMap, HashMapExt, HashSet};
use kvstore_storage::{
    Budget, RejectionReason, Reservation, ReservedRead, Store, StoreError, StoreSnapshot,
};
use kvstore_types::{
    Consistency, Entry, ForwardId, Key, Projection, Receipt, Revision, Timestamp, Ttl,
    limits::{
        BATCH_ITEMS_MAX, INLINE_VALUE_BYTES_MAX, ITEM_OVERHEAD_BYTES, TRANSACTION_ITEMS_MAX,
        TRANSACTION_KEYS_MAX,
    },
};
use tokio::runtime::Handle;

use super::{
    slot::{BufferedWrite, KeySlot, ReadDependency, TransactionValue},
    undo_log::UndoLog,
    view_error::ViewError,
};
use crate::{
    Caller, CollectionSettings, DeletionAudit, LongName, Permission, ServiceError,
    collections::{is_paged_head, is_part},
    limits::{INLINE_READ_BYTES_MAX, INLINE_WORK_BYTES_MAX, UNRESERVED_BYTES_MAX},
    messages,
};

/// Most views have so few keys that a hash table would cost more than it saves.
const UNINDEXED_SLOTS: usize = 2;

/// The keys that one job has used, not counting messages and parts.
#[derive(Default)]
pub(super) struct KeyUsage {
    pub(super) keys: Vec<Key>,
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

/// The store and the limits that a view works with.
pub(super) struct ViewResources {
    pub(super) store: Arc<dyn Store>,
    pub(super) budget: Budget,
    pub(super) value_bytes_max: usize,
    pub(super) written_bytes_max: usize,
    pub(super) collections: CollectionSettings,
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
    has_paged_heads: bool,
    /// Whether parts were read without a condition, so that their heads must be validated.
    pub(super) has_read_parts: bool,
    /// Whether a large element has been read since the last change to a paged collection.
    pub(crate) has_read_large_element: bool,
    /// The number of reads for which the running job had to wait.
    slow_reads: u32,
    /// Parts that were prefetched or read from a remote store, and their total size.
    part_cache: (HashMap<Key, Option<Bytes>>, usize),
    part_accesses: u32,
    /// The trees that were created in this view, so the store has none of their parts.
    pub(crate) new_trees: HashSet<[u8; 32]>,
    /// The snapshot that serves all reads except listings of keys, if there is one.
    pub(super) snapshot: Option<Arc<dyn StoreSnapshot>>,
    /// A collection of which the view has seen an incomplete commit.
    pub(super) incomplete: OnceLock<Key>,
    /// Whether an access was rejected because of the limit on keys, bytes or memory, or the
    /// job needs a separate commit for another reason.
    pub(super) has_reached_limit: bool,
    pub(super) caller: Arc<Caller>,
    pub(super) now: Timestamp,
    /// Set if the view is on a blocking thread, in which case undeclared keys are read on first
    /// use.
    pub(super) runtime: Option<Handle>,
    /// The error of a failed read, after which the current transaction must not commit.
    pub(super) failure: Option<ServiceError>,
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
    slots: Vec<KeySlot>,
    /// The index of each slot after the first few, which are searched directly.
    slot_indexes: HashMap<Key, usize>,
    undo_log: UndoLog,
    /// The names to store with those of these keys that are written.
    long_names: BTreeMap<Key, LongName>,
}

impl TransactionView {
    /// Creates an empty view with capacity for this number of keys.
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
            has_paged_heads: false,
            has_read_parts: false,
            has_read_large_element: false,
            part_cache: Default::default(),
            part_accesses: 0,
            new_trees: HashSet::default(),
            snapshot: None,
            incomplete: OnceLock::new(),
            slow_reads: 0,
            started: None,
            has_reached_limit: false,
            caller,
            now,
            runtime: None,
            failure: None,
            torn: Vec::new(),
            snapshot_slot_count: 0,
            job: 0,
            usage: KeyUsage::default(),
            time_limit: None,
            reservations: Vec::new(),
            slots: Vec::with_capacity(keys),
            slot_indexes: HashMap::with_capacity(keys.saturating_sub(UNINDEXED_SLOTS)),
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

    /// Returns the time at which the transaction must fail because it is delaying the others in its
    /// group. It then runs again in a group of one.
    #[must_use]
    pub const fn time_limit(&self) -> Option<Instant> {
        self.time_limit
    }

    /// Returns whether the transaction runs on a thread that may block, instead of an async worker.
    #[must_use]
    pub const fn is_on_thread(&self) -> bool {
        self.runtime.is_some()
    }

    /// Returns whether `steps` operations on the values that were read could occupy an async worker
    /// for too long.
    #[must_use]
    pub fn is_heavy(&self, steps: usize) -> bool {
        let bytes = self.bytes_read();
        bytes > INLINE_READ_BYTES_MAX
            || steps.saturating_mul(bytes.saturating_add(steps.saturating_mul(64)))
                > INLINE_WORK_BYTES_MAX
    }

    /// Reads a key. With [`Projection::Header`], the value's bytes may be omitted.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub fn get(
        &mut self,
        key: &Key,
        projection: Projection,
    ) -> Result<Option<TransactionValue>, ViewError> {
        self.caller.check_key(Permission::Read, key)?;
        self.read_value(key, projection, ReadDependency::Revision)
    }

    /// Returns the length of a key's value without reading the value.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub fn value_len(&mut self, key: &Key) -> Result<Option<u64>, ViewError> {
        let Some(content) = self.get(key, Projection::Header)? else { return Ok(None) };
        let (_, slot) = self.slot(key)?;
        Ok(Some(
            slot.entry()
                .filter(|_| slot.change.is_none())
                .map_or(content.bytes.len() as u64, |entry| entry.header.value_len),
        ))
    }

    /// Returns whether a key exists, if the caller has `permission` for it. Write permission can be
    /// enough, because a conditional write reveals the same information without read permission.
    pub fn contains(&mut self, key: &Key, permission: Permission) -> Result<bool, ViewError> {
        self.caller.check_key(permission, key)?;
        Ok(self.read_value(key, Projection::Header, ReadDependency::Presence)?.is_some())
    }

    /// Returns the TTL of a key that is about to be written, or `None` if the key does not exist.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub fn ttl_before_write(&mut self, key: &Key) -> Result<Option<Option<Ttl>>, ViewError> {
        self.caller.check_key(Permission::Write, key)?;
        Ok(self
            .read_value(key, Projection::Header, ReadDependency::Revision)?
            .map(|content| content.ttl))
    }

    /// Returns whether a key still has `revision`, or still does not exist if `revision` is `None`.
    ///
    /// # Errors
    /// See [`ViewError`].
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
    ///
    /// # Errors
    /// See [`ViewError`].
    pub fn put(&mut self, key: &Key, content: TransactionValue) -> Result<(), ViewError> {
        self.caller.check_key(Permission::Write, key)?;
        let bytes = self.admit(content.bytes)?;
        self.store_key(key, TransactionValue { bytes, ..content })
    }

    /// Changes the expiry of a key if it exists.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub fn set_ttl(&mut self, key: &Key, ttl: Option<Ttl>) -> Result<(), ViewError> {
        self.caller.check_key(Permission::Write, key)?;
        match self.read_value(key, Projection::Full, ReadDependency::Revision)? {
            Some(content) => self.store_key(key, TransactionValue { ttl, ..content }),
            None => Ok(()),
        }
    }

    /// Deletes a key without reading it.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub fn delete(&mut self, key: &Key) -> Result<(), ViewError> {
        self.caller.check_key(Permission::Write, key)?;
        self.change(key, None)
    }

    /// Logs a bulk delete after the commit, because only then is its revision known.
    pub fn audit_on_commit(&mut self, audit: DeletionAudit) {
        // An undo reverses the whole commit, so other transactions must not share it.
        self.has_reached_limit = true;
        self.usage.audits.push(audit);
    }

    /// Reserves memory for data that the transaction builds.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted. The error is permanent if this transaction needs
    /// most of the budget, because a retry would fail too.
    pub fn reserve(&mut self, bytes: usize) -> Result<Reservation, ServiceError> {
        self.resources.budget.reserve(bytes as u64).ok_or_else(|| {
            self.has_reached_limit = true;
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
        }
        result
    }

    /// Records the stored entry for a key.
    pub(super) fn insert(&mut self, key: &Key, entry: Option<Entry>) {
        entry.iter().for_each(|entry| self.advance_time(entry.header.updated_at));
        self.has_paged_heads |= entry.as_ref().is_some_and(is_paged_entry);
        self.push_slot(KeySlot::new(key.clone(), Some(entry)));
    }

    pub(super) fn insert_all(&mut self, keys: &[Key], read: ReservedRead<Vec<Option<Entry>>>) {
        keys.iter().zip(read.value).for_each(|(key, entry)| self.insert(key, entry));
        self.reservations.push(read.reservation);
    }

    pub(super) fn begin_job(
        &mut self,
        caller: Arc<Caller>,
        now: Instant,
        time_limit: Option<Instant>,
    ) {
        (self.started, self.slow_reads) = (Some(now), 0);
        (self.job, self.caller, self.time_limit) = (self.job + 1, caller, time_limit);
    }

    /// Returns the total size of the values that were read.
    fn bytes_read(&self) -> usize {
        self.slots.iter().filter_map(|slot| slot.entry()?.value.as_ref()).map(Bytes::len).sum()
    }

    fn slot(&mut self, key: &Key) -> Result<(usize, &mut KeySlot), ViewError> {
        let index = self.index_of(key).unwrap_or(self.slots.len());
        if index == self.slots.len() && index < TRANSACTION_KEYS_MAX {
            self.push_slot(KeySlot::new(key.clone(), None));
        }
        self.has_reached_limit |= index == self.slots.len();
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
        self.slot_indexes
            .get(key)
            .copied()
            .or_else(|| self.slots.iter().take(UNINDEXED_SLOTS).position(|slot| slot.key == *key))
    }

    fn push_slot(&mut self, slot: KeySlot) {
        if self.slots.len() >= UNINDEXED_SLOTS {
            self.slot_indexes.insert(slot.key.clone(), self.slots.len());
        }
        self.slots.push(slot);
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
            self.has_reached_limit = true;
            return Err(ViewError::TooManyKeys);
        }
        if written_bytes > limit {
            self.has_reached_limit = true;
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
