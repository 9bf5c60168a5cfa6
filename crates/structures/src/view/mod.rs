//! A *view* holds the reads and pending writes of a transaction in memory, until they become the
//! batch that commits it. The transactions of a group run one after another on the same view, and a
//! read without locks has a view too.
//!
//! A *group* is a list of transactions that share one commit. An *async worker* is a runtime thread
//! that must not block, and "thread" alone means a blocking thread.
//!
//! `TransactionView` offers the operations, starting with those in `keys.rs`. Every entry that it
//! reads passes the rules of `stored_entries.rs`. Its state is divided among these types:
//!
//! | Type | State |
//! |---|---|
//! | `Slots` | The stored entry and the pending write of each key, and the savepoints |
//! | `StoreReader` | How and where further keys are read, and why a closure was interrupted |
//! | `Guesses` | The keys that are assumed to be missing, for the `StoreReader` |
//! | `ReadValidation` | Whether the reads are known to be consistent |
//! | `ViewLimits` | The memory and the limits that the transactions share |
//! | `CurrentTransaction` | The running transaction's caller, its time and the keys that it has used |
//! | `Documents` | The hashes that the running transaction has parsed |
//! | `PartCache`, `PageCache` | The parts and the decoded pages of collections |

pub(crate) mod commit_revisions;
pub(crate) mod concurrent_reads;
pub(crate) mod current;
pub(crate) mod deletion_audit;
mod documents;
mod guessed_runs;
pub(crate) mod guesses;
mod hidden_entries;
mod keys;
mod limits;
pub(crate) mod listings;
mod many_keys;
pub(crate) mod page_cache;
mod part_cache;
pub(crate) mod parts;
pub(crate) mod slots;
pub(crate) mod source;
pub(crate) mod store_reader;
mod stored_entries;
mod validation;

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use foldhash::HashSet;
use kvstore_storage::{
    ConfirmedTime, Destination, Reservation, Store, StoreError, StoreSnapshot, TimeLimits,
};
use kvstore_types::{BatchError, ForwardId, Item, Key, Mutation, Receipt, Timestamp, WriteBatch};
use tokio::runtime::Handle;

use self::{
    current::CurrentTransaction,
    documents::Documents,
    limits::ViewLimits,
    page_cache::{PageCache, committed_pages::CheckedPages},
    part_cache::PartCache,
    slots::{KeySlot, SlotItems, Slots},
    source::ViewSource,
    store_reader::StoreReader,
    validation::ReadValidation,
};
pub(super) use self::{
    current::KeyUsage,
    guesses::GuessedRun,
    store_reader::{Interruption, ReadBarrier},
};
use crate::{
    Caller, CollectionSettings, CommitRevisions, DeletionAudit, LongName, ServiceError,
    hidden::messages,
    limits::{INLINE_COPIED_BYTES_MAX, INLINE_READ_BYTES_MAX, INLINE_WORK_BYTES_MAX},
    view_error::ViewError,
};

/// The number of bytes by which each step is assumed to enlarge the values.
const GROWTH_BYTES_PER_STEP: usize = 64;

/// The entries that a transaction works on.
pub struct TransactionView {
    slots: Slots,
    reader: StoreReader,
    validation: ReadValidation,
    limits: ViewLimits,
    current: CurrentTransaction,
    part_cache: PartCache,
    page_cache: PageCache,
    /// Most views have no documents, and do not pay for creating and dropping the tables.
    documents: Option<Box<Documents>>,
    /// The original names of shortened keys. The commit stores a name if its key is written.
    long_names: BTreeMap<Key, LongName>,
    now: Timestamp,
    /// Whether a closure has begun to run, after which `now` is fixed.
    has_begun: bool,
    /// Whether the client has asked a cluster node for its own data, so that nothing is committed.
    is_local_read: bool,
    collections: CollectionSettings,
    time_limits: &'static TimeLimits,
}

/// The changes that the transactions of a group have made to their view.
pub struct PendingCommit {
    /// `None` if there is nothing to commit or validate. This fails if there are too many items.
    pub batch: Result<Option<WriteBatch>, BatchError>,
    /// The keys that the transactions have created and deleted again.
    pub transient_keys: Vec<Key>,
    /// The keys that changed while the transactions ran.
    pub changed_keys: HashSet<Key>,
    /// The time of the latest write that was newer than the view.
    pub later_write: Timestamp,
    /// Whether the transactions have read parts of a collection, or many undeclared keys.
    pub has_read_on_demand: bool,
    /// Whether the reads were not linearizable, so that only a write can validate them.
    pub may_be_stale: bool,
    /// Whether a transaction must not share this commit with other transactions.
    pub needs_own_commit: bool,
    /// The pages that are worth passing on to the next group.
    pub pages: CheckedPages,
    /// Set if everything else is only valid if the run's guesses are right.
    pub guessed_run: Option<Box<GuessedRun>>,
}

impl TransactionView {
    #[inline(always)]
    fn new(source: &ViewSource, caller: &Arc<Caller>, keys: usize) -> Self {
        Self {
            slots: Slots::with_capacity(keys),
            reader: StoreReader::new(Arc::clone(&source.store)),
            validation: ReadValidation::default(),
            limits: ViewLimits::new(source),
            current: CurrentTransaction::new(Arc::clone(caller)),
            part_cache: PartCache::default(),
            page_cache: PageCache::new(Arc::clone(&source.shared_pages)),
            documents: None,
            long_names: BTreeMap::new(),
            now: source.store_clock(),
            has_begun: false,
            is_local_read: false,
            collections: source.collections,
            time_limits: source.time_limits,
        }
    }
}

/// The operations of a running transaction that concern no key.
impl TransactionView {
    /// Returns the store clock, which does not advance during a transaction. It decides what is
    /// visible, whereas `confirmed_time` decides what may be deleted.
    #[must_use]
    pub const fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns the time that decides what may be deleted, which is never later than [`Self::now`].
    pub fn confirmed_time(&self) -> ConfirmedTime {
        self.reader.store().confirmed_time().up_to(self.now)
    }

    /// Returns the caller whose permissions apply.
    #[must_use]
    pub fn caller(&self) -> &Caller {
        self.current.caller()
    }

    /// Returns the same caller as [`Self::caller`], for use while the view is borrowed.
    #[must_use]
    pub const fn shared_caller(&self) -> &Arc<Caller> {
        self.current.caller()
    }

    /// Returns the time at which the transaction must stop because it is delaying others.
    #[must_use]
    pub const fn time_limit(&self) -> Option<Instant> {
        self.current.time_limit()
    }

    /// Returns the time limits of this node.
    #[must_use]
    pub const fn time_limits(&self) -> &'static TimeLimits {
        self.time_limits
    }

    /// Returns when the running transaction or read began.
    pub fn started(&mut self) -> Instant {
        self.current.started()
    }

    /// Returns whether the transaction runs on a thread that may block, instead of an async worker.
    #[must_use]
    pub const fn is_on_thread(&self) -> bool {
        self.reader.is_on_thread()
    }

    /// Call this before work that may be slow or may block.
    ///
    /// # Errors
    /// Fails on an async worker. The transaction is then rolled back and runs again on a thread.
    pub fn require_thread(&mut self) -> Result<(), ViewError> {
        // An empty read has no effect on a thread, and it interrupts a transaction on an async
        // worker.
        self.reader.wait_for(async { Ok(()) })
    }

    /// Sends a message to the other cluster nodes, if there are any, and returns their responses.
    ///
    /// # Errors
    /// Fails like [`Self::require_thread`].
    pub fn broadcast(
        &mut self,
        body: impl FnOnce() -> bytes::Bytes,
    ) -> Result<Vec<bytes::Bytes>, ViewError> {
        self.reader.broadcast(body)
    }

    /// Waits for work that does not use the view, such as a request to other nodes.
    ///
    /// # Errors
    /// Fails like [`Self::require_thread`], without starting the work.
    pub fn block_on<T>(&mut self, work: impl Future<Output = T>) -> Result<T, ViewError> {
        self.reader.wait_for(async { Ok(work.await) })
    }

    /// Returns the result of a query of the store that becomes no condition of the commit.
    ///
    /// # Errors
    /// Fails like [`Self::require_thread`] if the query takes a wait, and if the store fails.
    pub fn wait_for_query<T, F: Future<Output = Result<T, StoreError>>>(
        &mut self,
        query: impl Fn() -> F,
    ) -> Result<T, ViewError> {
        self.reader.wait_unless_ready(query)
    }

    /// Returns whether the current attempt will be discarded, so that further work is wasted.
    #[must_use]
    pub const fn is_interrupted(&self) -> bool {
        self.reader.is_interrupted()
    }

    /// Lets the caller report its own error for a read that failed for lack of memory. The caller
    /// must roll back the command that made the read.
    pub fn take_memory_failure(&mut self) {
        self.reader.take_memory_failure();
    }

    /// Declares that the client has asked for a stale read. A cluster node serves such a read from
    /// its own data, even without a quorum, so the read must not need a commit.
    pub fn allow_stale_result(&mut self) {
        self.is_local_read = self.reader.store().cluster().is_some();
    }

    /// Reserves memory for data that the transaction builds.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted. The error is permanent if this transaction needs
    /// most of the budget, because a retry would fail too.
    pub fn reserve(&mut self, bytes: usize) -> Result<Reservation, ServiceError> {
        self.limits.reserve(&self.slots, bytes)
    }

    /// Returns the approximate memory that the view's entries and pending writes use.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.slots.memory_bytes()
    }

    /// Checks that a value or an element of a collection does not exceed `max_value_bytes`.
    ///
    /// # Errors
    /// Fails if it is too large.
    pub const fn check_value_size(&self, bytes: usize) -> Result<(), ServiceError> {
        self.limits.check_value_size(bytes)
    }

    pub(crate) const fn value_bytes_max(&self) -> usize {
        self.limits.value_bytes_max()
    }

    /// Returns whether `steps` operations on the values that were read could occupy an async worker
    /// for too long.
    #[must_use]
    pub fn is_heavy(&self, steps: usize) -> bool {
        is_heavy(steps, self.slots.bytes_read())
    }

    /// Returns a number that increases whenever the transaction writes.
    #[must_use]
    pub const fn write_count(&self) -> usize {
        self.current.write_count()
    }

    /// Declares that all of the transaction's writes are deletes, pops or trims, which a full disk
    /// does not stop. The batch does not show this, because a pop stores the pages that it changes.
    pub const fn mark_as_removal(&mut self) {
        self.current.mark_as_removal();
    }

    /// Attaches the response of a forwarded request to the transaction's writes, if it has any.
    /// The transaction must not write afterward. A rollback drops the response.
    pub fn attach_receipt(&mut self, id: Option<ForwardId>, receipt: impl FnOnce() -> Receipt) {
        self.current.attach_receipt(id, receipt);
    }

    /// Adds the commit's revision to a list, unless other transactions share that revision.
    pub fn report_revision_to(&mut self, revisions: &CommitRevisions) {
        self.current.report_revision_to(revisions);
    }

    /// Like [`Self::report_revision_to`], but no other transaction may share the commit.
    pub fn commit_alone(&mut self, revisions: &CommitRevisions) {
        self.limits.require_own_commit();
        self.report_revision_to(revisions);
    }

    /// Logs a bulk delete after the commit, because only then is its revision known.
    pub fn audit_on_commit(&mut self, audit: DeletionAudit) {
        // An undo reverses the whole commit, so other transactions must not share it.
        self.limits.require_own_commit();
        self.current.audit_on_commit(audit);
    }

    /// Runs `step` under a savepoint, and rolls back its writes if it fails. Its reads are still
    /// validated at commit.
    ///
    /// # Errors
    /// Returns the error of `step`.
    pub(crate) fn with_savepoint<T, E>(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let savepoint = self.slots.savepoint();
        let result = step(self);

        if result.is_ok() {
            self.slots.release(savepoint);
        } else {
            self.slots.roll_back(savepoint);
            // The cached pages may contain writes that were rolled back.
            self.page_cache.forget_pages();
        }
        result
    }
}

/// The steps in which a group or a read fills a view, runs closures on it and finishes it.
impl TransactionView {
    /// Adds a key whose entry will be inserted later. Returns `false` if the view already has it.
    pub fn declare(&mut self, key: &Key) -> bool {
        self.slots.add_if_new(key)
    }

    pub fn keep_reservation(&mut self, reservation: Reservation) {
        self.limits.keep(reservation);
    }

    pub fn take_reservations(&mut self) -> Vec<Reservation> {
        self.limits.take_reservations()
    }

    /// Declares that the inserted entries were read at one point in time.
    pub fn mark_as_read_together(&mut self) {
        self.validation.record_common_read(self.slots.len());
    }

    /// Declares that the inserted entries were read without a read barrier.
    pub const fn mark_as_possibly_stale(&mut self) {
        self.validation.mark_as_possibly_stale();
    }

    pub fn allow_undeclared_reads(&mut self, barrier: ReadBarrier) {
        self.reader.allow_undeclared_reads(barrier);
    }

    pub fn use_snapshot(&mut self, snapshot: Arc<dyn StoreSnapshot>) {
        self.reader.use_snapshot(snapshot);
    }

    pub const fn has_snapshot(&self) -> bool {
        self.reader.has_snapshot()
    }

    pub fn set_runtime(&mut self, runtime: Option<Handle>) {
        self.reader.set_runtime(runtime);
    }

    /// Like [`Self::is_heavy`], for operations that only copy the values of keys other than
    /// `parsed`. That keeps `EXPIRE` of large values on the async worker, where many of them share
    /// a commit.
    pub fn is_heavy_write<'a>(&self, steps: usize, parsed: impl Iterator<Item = &'a Key>) -> bool {
        // The parsed values are among all values, so this cheap check usually settles the question.
        let bytes = self.slots.bytes_read();
        if !is_heavy(steps, bytes) {
            return false;
        }
        if bytes > INLINE_COPIED_BYTES_MAX {
            return true;
        }

        let distinct = HashSet::from_iter(parsed).into_iter();
        let parsed_bytes =
            distinct.filter_map(|key| self.slots.find(key)).map(KeySlot::stored_bytes).sum();
        is_heavy(steps, parsed_bytes)
    }

    /// Prepares the view for the next transaction of its group.
    pub(crate) fn begin_transaction(
        &mut self,
        caller: &Arc<Caller>,
        now: Instant,
        time_limit: Option<Instant>,
    ) {
        self.has_begun = true;
        self.current.begin_next(caller, now, time_limit);
        self.reader.begin_transaction();
    }

    pub(crate) const fn store(&self) -> &Arc<dyn Store> {
        self.reader.store()
    }

    /// Returns the shards that the keys in the view and their long names need.
    pub(crate) fn destination(&self) -> Destination {
        let names = self.name_writes();
        let keys = self.slots.iter().map(KeySlot::key).chain(names.iter().map(|item| &item.key));
        self.store().destination_of(keys)
    }

    /// Drops what a transaction that has been rolled back has attached to the commit.
    pub(crate) fn drop_attachments(&mut self) {
        self.current.drop_attachments();
    }

    /// Lets the closure's error end the transaction without a check of its reads. The error must not
    /// reveal what they have returned.
    pub fn give_up(&mut self) {
        self.reader.give_up();
    }

    /// Starts the time limit of a read that takes no locks.
    pub const fn begin_read(&mut self) {
        self.has_begun = true;
        self.current.begin_read();
    }

    /// Ends a transaction, and returns what it has done.
    pub fn take_usage(&mut self) -> KeyUsage {
        self.documents = None;
        self.current.take_usage()
    }

    pub const fn take_interruption(&mut self) -> Option<Interruption> {
        self.reader.take_interruption()
    }

    /// If a transaction has only read one stored entry, removes that read from the commit and
    /// returns `true`. Such a read is already linearizable, so it does not have to wait for the
    /// commit. That matters for scripts that only read, while others write to a slow disk.
    pub fn try_detach_single_read(&mut self, usage: &KeyUsage) -> bool {
        let [key] = &*usage.keys else { return false };
        // The transaction has written, or may have seen an earlier one's uncommitted write.
        if usage.writes > 0 || usage.may_see_others {
            return false;
        }
        // The read may be outdated.
        if self.validation.may_be_stale() || self.validation.has_failed() {
            return false;
        }

        let Some(slot) = self.slots.find_mut(key) else { return false };
        slot.forget_use();
        true
    }

    /// Builds the batch that commits the writes on the condition that all reads are still valid.
    pub fn into_commit(mut self) -> PendingCommit {
        self.order_after_other_listings();
        let guessed_run = self.take_guessed_run();
        let slot_count = self.slots.len();
        let mut name_writes = self.name_writes();
        let SlotItems { mut items, recreated, transient_keys } = self.slots.into_items();
        items.append(&mut name_writes);
        if !transient_keys.is_empty() && self.reader.is_store_shared() {
            items.extend(transient_keys.iter().map(messages::transient_item_for));
        }

        // Reads need no validation if they are known to show one state of the store.
        let are_reads_consistent =
            self.reader.has_snapshot() || self.validation.is_consistent(slot_count, items.len());
        let only_reads = items.iter().all(|item| item.mutation == Mutation::Check);
        let needs_no_batch = items.is_empty() || (only_reads && are_reads_consistent);
        let batch = if needs_no_batch {
            Ok(None)
        } else {
            WriteBatch::last_of_each(items).map(|batch| Some(batch.with_recreated(recreated)))
        };

        // The next group can reuse the pages of a remote store. Local pages are cheap to read
        // again. If the store has no common snapshot, each page needs its own condition.
        let keeps_pages = !self.reader.reads_locally() && self.reader.has_common_snapshot();

        PendingCommit {
            batch,
            transient_keys,
            guessed_run,
            later_write: self.validation.later_write().unwrap_or(Timestamp::ZERO),
            has_read_on_demand: self.validation.has_read_on_demand(),
            may_be_stale: self.validation.may_be_stale(),
            changed_keys: self.validation.into_changed_keys(),
            needs_own_commit: self.limits.needs_own_commit(),
            pages: if keeps_pages { self.page_cache.into_pages() } else { CheckedPages::default() },
        }
    }

    /// Returns the keys of a batch whose conditions fail for the entries in this view.
    pub fn failed_conditions(&self, batch: &WriteBatch) -> impl Iterator<Item = Key> {
        batch.items().iter().filter(|item| !self.satisfies(item)).map(|item| item.key.clone())
    }

    fn satisfies(&self, item: &Item) -> bool {
        let header = self.stored_entry(&item.key).map(|entry| &entry.header);
        item.condition.is_none_or(|condition| condition.holds(header))
    }

    /// Returns whether a read without locks has seen one state of the store since the last call. If
    /// it has, the inner pages of its collections are shared with later reads.
    pub async fn validate_read(&mut self) -> Result<bool, ServiceError> {
        // Neither memory nor a snapshot's connection must wait for the replies to be sent.
        self.documents = None;
        let is_valid = match self.reader.take_snapshot() {
            Some(_) => !self.validation.has_failed(),
            None => self.validation.validate(&self.slots, &self.reader).await?,
        };
        self.page_cache.finish_read(is_valid);
        Ok(is_valid)
    }

    /// Returns whether a read on a snapshot must still be repeated as a transaction.
    pub const fn needs_commit(&self) -> bool {
        self.validation.has_failed()
    }

    /// Returns the keys in the view, except for parts.
    pub fn keys(&self) -> Vec<Key> {
        self.slots.keys()
    }
}

/// Assumes that each step processes all parsed values, after all steps have enlarged them.
const fn is_heavy(steps: usize, parsed_bytes: usize) -> bool {
    let bytes_per_step = parsed_bytes.saturating_add(steps.saturating_mul(GROWTH_BYTES_PER_STEP));
    parsed_bytes > INLINE_READ_BYTES_MAX
        || steps.saturating_mul(bytes_per_step) > INLINE_WORK_BYTES_MAX
}
