//! Lets a transaction's synchronous closure read from the store.
//!
//! On a blocking thread, a read simply waits. On an async worker, a read that would have to wait
//! *interrupts* the transaction, which is rolled back and runs again on a thread.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use kvstore_storage::{
    Budget, RejectionReason, ReservedRead, SnapshotKind, StartedRead, Store, StoreError,
    StoreSnapshot, reserve_for_entry,
};
use kvstore_types::{Consistency, Entry, Key, Page, Projection, RangeQuery};
use tokio::runtime::Handle;

use super::guesses::{Guesses, Lookup};
use crate::{
    ServiceError,
    hidden::{
        part_keys::is_part,
        visible_page::{PageSource, read_page_from},
    },
    limits::{AWAITED_PARTS_MAX, INLINE_READ_BYTES_MAX, SLOW_READS_BEFORE_PREFETCH},
    view_error::ViewError,
};

type Entries = ReservedRead<Vec<Option<Entry>>>;

pub(super) struct StoreReader {
    store: Arc<dyn Store>,
    /// Whether the store keeps its data on this node, so that a read may finish without waiting.
    reads_locally: bool,
    /// The consistency of the next read. On a local store, only the first one is linearizable.
    consistency: Consistency,
    /// The snapshot that serves all reads, if there is one.
    snapshot: Option<Arc<dyn StoreSnapshot>>,
    /// Set if the view is on a blocking thread, where it can wait for the store.
    runtime: Option<Handle>,
    interruption: Option<Interruption>,
    /// The number of reads for which the running transaction had to wait.
    slow_reads: u32,
    /// The part whose absence from memory has caused the interruption.
    awaited_part: Option<Key>,
    /// Set if the view may guess, or follows a run that has guessed.
    guesses: Option<Box<Guesses>>,
}

/// Why the result of a closure must be discarded.
pub enum Interruption {
    NeedsThread,
    ReadFailed(ServiceError),
    /// The run's guesses must be verified before the transaction can go further.
    CutShort,
    /// The transaction fails for a reason that reveals nothing about the data.
    GaveUp,
}

/// Whether a linearizable read has finished since the view's transactions arrived. On a cluster
/// node, such a read waits until the node has applied every acknowledged write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ReadBarrier {
    Passed,
    Pending,
}

impl ReadBarrier {
    pub const fn after_reading(key_count: usize) -> Self {
        if key_count > 0 { Self::Passed } else { Self::Pending }
    }
}

impl StoreReader {
    #[inline(always)]
    pub(super) const fn new(store: Arc<dyn Store>) -> Self {
        Self {
            store,
            reads_locally: false,
            consistency: Consistency::Linearizable,
            snapshot: None,
            runtime: None,
            interruption: None,
            slow_reads: 0,
            awaited_part: None,
            guesses: None,
        }
    }

    pub(super) const fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    pub(super) fn has_common_snapshot(&self) -> bool {
        self.store.capabilities().common_snapshot
    }

    pub(super) const fn reads_locally(&self) -> bool {
        self.reads_locally
    }

    /// Returns whether other nodes use the store too.
    pub(super) fn is_store_shared(&self) -> bool {
        !self.reads_locally || self.store().cluster().is_some()
    }

    pub(super) const fn consistency(&self) -> Consistency {
        self.consistency
    }

    /// Prepares for reads of undeclared keys. After one linearizable read, the data of an embedded
    /// store or a cluster node is recent enough, so later reads use it without waiting.
    pub(super) fn allow_undeclared_reads(&mut self, barrier: ReadBarrier) {
        self.reads_locally = self.store.capabilities().local_data;
        if self.reads_locally && barrier == ReadBarrier::Passed {
            self.consistency = Consistency::Stale;
        }
    }

    pub(super) fn use_snapshot(&mut self, snapshot: Arc<dyn StoreSnapshot>) {
        self.snapshot = Some(snapshot);
    }

    /// Makes a snapshot serve all further reads. Returns `false` if the store has none.
    pub(super) fn begin_snapshot(&mut self) -> Result<bool, ViewError> {
        let store = Arc::clone(&self.store);
        let has_passed_barrier = self.consistency == Consistency::Stale;

        self.snapshot = self.wait_for(async {
            if !has_passed_barrier {
                store.pass_read_barrier().await?;
            }
            store.snapshot(SnapshotKind::Brief).await
        })?;
        Ok(self.has_snapshot())
    }

    pub(super) const fn take_snapshot(&mut self) -> Option<Arc<dyn StoreSnapshot>> {
        self.snapshot.take()
    }

    pub(super) const fn has_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Call this with the runtime before the view moves to a thread, and with `None` afterward.
    pub(super) fn set_runtime(&mut self, runtime: Option<Handle>) {
        self.runtime = runtime;
    }

    pub(super) const fn is_on_thread(&self) -> bool {
        self.runtime.is_some()
    }

    pub(super) fn begin_transaction(&mut self) {
        self.slow_reads = 0;
        if let Some(guesses) = &mut self.guesses {
            guesses.begin_transaction();
        }
    }

    pub(super) fn guesses(&self) -> Option<&Guesses> {
        self.guesses.as_deref()
    }

    /// See [`Guesses::known_entry`].
    pub(super) fn known_entry(&self, key: &Key) -> Option<Option<&Entry>> {
        self.guesses()?.known_entry(key)
    }

    pub(super) const fn guesses_mut(&mut self) -> &mut Option<Box<Guesses>> {
        &mut self.guesses
    }

    /// Interrupts the transaction, and makes its group run again.
    pub(super) fn cut_run_short(&mut self) -> ViewError {
        self.guesses.get_or_insert_default().cut_short();
        self.interruption = Some(Interruption::CutShort);
        ViewError::Interrupted
    }

    pub(super) fn give_up(&mut self) {
        self.interruption.get_or_insert(Interruption::GaveUp);
    }

    pub(super) const fn is_interrupted(&self) -> bool {
        self.interruption.is_some()
    }

    pub(super) const fn take_interruption(&mut self) -> Option<Interruption> {
        self.interruption.take()
    }

    pub(super) fn take_memory_failure(&mut self) {
        if let Some(Interruption::ReadFailed(error)) = &self.interruption
            && error.reason() == Some(RejectionReason::MemoryFull)
        {
            self.interruption = None;
        }
    }

    /// Reads an entry from the store, or guesses it. On an async worker, a read only succeeds if the
    /// entry is small and in memory.
    pub(super) fn read_stored(
        &mut self,
        key: &Key,
        projection: Projection,
        budget: &Budget,
    ) -> Result<Option<Entry>, ViewError> {
        if let Some(snapshot) = self.snapshot.clone() {
            return self.read_from_snapshot(&*snapshot, key, projection, budget);
        }

        if let Some(guesses) = &mut self.guesses {
            match guesses.look_up(key, projection) {
                Lookup::Known(entry) if is_small(entry.as_ref()) => return Ok(entry),
                Lookup::Known(entry) => return self.wait_for(async { Ok(entry) }),
                Lookup::GuessedMissing => return Ok(None),
                Lookup::OutOfGuesses => return Err(self.cut_run_short()),
                Lookup::MustRead => {}
            }
        }

        let mut read = self.store.start_read(key, projection, self.consistency);
        let ready =
            if self.reads_locally { poll_local_read(&mut read, self.consistency) } else { None };

        let entry = match ready {
            Some(Ok(entry)) if self.is_on_thread() || is_small(entry.as_ref()) => entry,
            // After an error or a large value, `block_on` interrupts a transaction on an async
            // worker. On a thread, it records the error.
            Some(result) => block_on(&self.runtime, &mut self.interruption, async { result })?,
            None => {
                self.slow_reads += 1;
                // A read without locks can wait for this part asynchronously, and then start again.
                if self.reads_locally && !self.is_on_thread() && is_part(key.as_str()) {
                    self.awaited_part = Some(key.clone());
                }
                block_on(&self.runtime, &mut self.interruption, read)?
            }
        };

        // This read has brought the local data up to date.
        if self.reads_locally {
            self.consistency = Consistency::Stale;
        }
        Ok(entry)
    }

    fn read_from_snapshot(
        &mut self,
        snapshot: &dyn StoreSnapshot,
        key: &Key,
        projection: Projection,
        budget: &Budget,
    ) -> Result<Option<Entry>, ViewError> {
        let keys = std::slice::from_ref(key);
        let value_count = usize::from(projection == Projection::Full);
        let read = self.wait_for(snapshot.read_values_and_headers(keys, value_count))?;
        let Some(entry) = read.value.into_iter().flatten().next() else { return Ok(None) };

        // The entry gets a reservation of its own instead of that of the read.
        drop(read.reservation);
        match reserve_for_entry(budget, entry) {
            Ok(entry) => Ok(Some(entry)),
            Err(error) => Err(ServiceError::from(StoreError::from(error)).into()),
        }
    }

    /// Reads keys at one point in time. Returns `None` if their values are too large for that.
    pub(super) fn read_together(&mut self, keys: &[Key]) -> Result<Option<Entries>, ViewError> {
        let read = match &self.snapshot {
            Some(snapshot) => snapshot.read_many(keys),
            None => self.store.read_many(keys, self.consistency),
        };

        block_on(&self.runtime, &mut self.interruption, async {
            match read.await {
                Err(StoreError::TooLarge { .. }) => Ok(None),
                result => result.map(Some),
            }
        })
    }

    /// Reads keys at one point in time, without their large values.
    pub(super) fn read_headers(&mut self, keys: &[Key]) -> Result<Entries, ViewError> {
        let read = match &self.snapshot {
            Some(snapshot) => snapshot.read_values_and_headers(keys, 0),
            None => self.store.read_values_and_headers(keys, 0, self.consistency),
        };
        block_on(&self.runtime, &mut self.interruption, read)
    }

    /// Reads keys in advance if the view is on a thread. A failure does not interrupt the
    /// transaction, because the read that needs a key reports its error.
    pub(super) fn prefetch(&self, keys: &[Key]) -> Option<Entries> {
        let runtime = self.runtime.as_ref()?;
        let read = match &self.snapshot {
            Some(snapshot) => snapshot.read_many(keys),
            None => self.store.read_many(keys, self.consistency),
        };
        runtime.block_on(read).ok()
    }

    pub(super) const fn benefits_from_prefetch(&self) -> bool {
        let are_reads_slow = !self.reads_locally || self.slow_reads >= SLOW_READS_BEFORE_PREFETCH;
        self.is_on_thread() && are_reads_slow
    }

    pub(super) fn read_range(
        &mut self,
        query: &RangeQuery,
    ) -> Result<ReservedRead<Page>, ViewError> {
        let read = match &self.snapshot {
            Some(snapshot) => snapshot.read_range(query),
            None => self.store.read_range(query, self.consistency),
        };
        block_on(&self.runtime, &mut self.interruption, read)
    }

    /// Reads a page of the keys that clients may see.
    pub(super) fn read_page(
        &mut self,
        query: &RangeQuery,
    ) -> Result<ReservedRead<Page>, ViewError> {
        let source = match &self.snapshot {
            Some(snapshot) => PageSource::Snapshot(&**snapshot),
            None => PageSource::Store(&*self.store, Consistency::Linearizable),
        };
        block_on(&self.runtime, &mut self.interruption, read_page_from(source, query))
    }

    /// Like [`Self::read_page`], but includes the keys that only a wrong clock may be hiding.
    pub(super) fn read_retained_page(
        &mut self,
        query: &RangeQuery,
    ) -> Result<ReservedRead<Page>, ViewError> {
        if self.store.skipped_time().is_none() {
            return self.read_page(query);
        }
        let read = read_page_from(PageSource::Retained(&*self.store), query);
        block_on(&self.runtime, &mut self.interruption, read)
    }

    pub(super) fn warm_cache(&self, keys: Vec<Key>) {
        if keys.is_empty() {
            return;
        }
        let Some(runtime) = self.runtime.clone().or_else(|| Handle::try_current().ok()) else {
            return;
        };

        let store = Arc::clone(&self.store);
        runtime.spawn(async move {
            let keys: Vec<&str> = keys.iter().map(Key::as_str).collect();
            let _ = store.read_each(&keys, Consistency::Stale, &mut |_| true).await;
        });
    }

    /// Waits for the part that has interrupted a read on an async worker, and returns it with its
    /// value. Returns `None` if no part was the cause, or if the read has already waited too often.
    pub(super) async fn read_awaited_part(
        &mut self,
    ) -> Result<Option<(Key, Option<Bytes>)>, StoreError> {
        let Some(key) = self.awaited_part.take() else { return Ok(None) };
        if self.slow_reads > AWAITED_PARTS_MAX {
            return Ok(None);
        }

        let entry = self.store.start_read(&key, Projection::Full, self.consistency).await?;
        Ok(Some((key, entry.and_then(|entry| entry.value))))
    }

    pub(super) fn broadcast(
        &mut self,
        body: impl FnOnce() -> Bytes,
    ) -> Result<Vec<Bytes>, ViewError> {
        let Some(cluster) = self.store.cluster() else { return Ok(Vec::new()) };
        block_on(&self.runtime, &mut self.interruption, async {
            Ok(cluster.broadcast(body()).await)
        })
    }

    /// Like [`Self::wait_for`], but needs no thread if a local store can respond at once.
    pub(super) fn wait_unless_ready<T, F: Future<Output = Result<T, StoreError>>>(
        &mut self,
        read: impl Fn() -> F,
    ) -> Result<T, ViewError> {
        if self.reads_locally
            && !self.is_on_thread()
            && let Some(Ok(result)) = read().now_or_never()
        {
            return Ok(result);
        }
        self.wait_for(read())
    }

    pub(super) fn wait_for<T>(
        &mut self,
        read: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, ViewError> {
        block_on(&self.runtime, &mut self.interruption, read)
    }
}

/// Waits for a read if the view is on a thread. Any failure is also recorded as the view's
/// interruption, so that the transaction cannot commit by ignoring it.
fn block_on<T>(
    runtime: &Option<Handle>,
    interruption: &mut Option<Interruption>,
    read: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, ViewError> {
    let Some(runtime) = runtime else {
        *interruption = Some(Interruption::NeedsThread);
        return Err(ViewError::Interrupted);
    };

    runtime.block_on(read).map_err(|error| {
        let error = ServiceError::from(error);
        *interruption = Some(Interruption::ReadFailed(error.clone()));
        error.into()
    })
}

/// Returns the result of a read from a local store, if it is available without waiting.
fn poll_local_read(
    read: &mut StartedRead<'_>,
    consistency: Consistency,
) -> Option<Result<Option<Entry>, StoreError>> {
    let has_finished_at_once = matches!(read, StartedRead::Left(_));
    if consistency == Consistency::Stale && !has_finished_at_once {
        // The read needs the disk, and polling it would queue that disk read.
        return None;
    }
    read.now_or_never()
}

fn is_small(entry: Option<&Entry>) -> bool {
    let value = entry.and_then(|entry| entry.value.as_ref());
    value.is_none_or(|value| value.len() <= INLINE_READ_BYTES_MAX)
}
