//! The write-back entry cache. It is strongly consistent: a hit is never older than a value that
//! any reader has already seen.
//!
//! A durable write enters this cache first and is written to the storage engine later in a batch.
//! Until then, its entries are pinned and cannot be evicted. All changes of one log record become
//! visible atomically when the write ends. A write replaces the cached entry in place and counts as
//! an access, so keys that are written once do not evict keys that are written frequently.
//!
//! A cache fill must never overwrite a newer write with stale data. Keys are therefore hashed into
//! stripes, each with a write counter. On a miss, a reader gets a ticket with the current count,
//! checks the cache again, and then reads from the storage engine. The fill is rejected if any key
//! in the stripe was written after the ticket was issued. This follows the lease tokens in "Scaling
//! Memcache at Facebook" (NSDI 2013). `quick_cache` has its own mechanism for coordinating fills,
//! called placeholders. It is not used, so that correctness does not depend on the library's
//! internals and loom can test the real code.

use std::{
    cell::Cell,
    hash::BuildHasher,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use foldhash::fast::RandomState;
use kvstore_storage::EngineError;
use kvstore_types::{Header, Key, Value, limits::BATCH_ITEMS_MAX};
use parking_lot::{Mutex, MutexGuard};
use quick_cache::{Lifecycle, OptionsBuilder, Weighter, sync::Cache};

use crate::{engine::ReadTier, mapped};

/// Larger values are not worth caching.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// The approximate memory overhead of an entry, excluding its key and value.
const ENTRY_OVERHEAD_BYTES: u64 = 200;
/// The share of the cache for entries that were used more than once. The rest must be large enough
/// for the pinned entries, or every eviction would have to skip over all of them.
const HOT_FRACTION: f64 = 0.75;
const STRIPES: usize = 1_024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CachedEntry {
    pub(crate) header: Header,
    pub(crate) value: Value,
}

/// The cached state of a key, which is either its entry or the fact that it does not exist.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct CachedKeyState {
    /// The log record that last changed the key, or 0 if the entry was read from the storage
    /// engine.
    record: u64,
    /// `None` if the key does not exist.
    pub(crate) entry: Option<CachedEntry>,
    /// Whether this change came after its log record had used up its share of the cache
    /// (`record_weight_max`). The change then counts as zero bytes, which keeps it out of the
    /// eviction lists. Otherwise, every eviction would have to skip over it while it is pinned.
    is_excess: bool,
}

impl CachedKeyState {
    /// Creates a state that is never pinned in the cache. This is used for entries that were read
    /// from the storage engine, and for entries that an archive restore writes directly.
    pub(crate) fn stored(entry: Option<(Header, Value)>) -> Self {
        let entry = entry.map(|(header, value)| CachedEntry { header, value });
        Self { record: 0, entry, is_excess: false }
    }

    /// Returns whether to evict this state once it has been written back. That is the case for
    /// deletes, large values and states with `is_excess` set.
    pub(crate) fn is_transient(&self) -> bool {
        self.is_excess
            || self.entry.as_ref().is_none_or(|cached| cached.value.len() > VALUE_BYTES_MAX)
    }
}

pub(crate) enum EntryCacheLookup {
    Hit(Arc<CachedKeyState>),
    /// The ticket allows the caller to fill the cache from the storage engine.
    Miss(FillTicket),
}

#[derive(Debug, Clone)]
struct ByteWeighter;

impl Weighter<Key, Arc<CachedKeyState>> for ByteWeighter {
    fn weight(&self, key: &Key, state: &Arc<CachedKeyState>) -> u64 {
        if state.is_excess { 0 } else { entry_weight(key, state.entry.as_ref()) }
    }
}

fn entry_weight(key: &Key, entry: Option<&CachedEntry>) -> u64 {
    // Cap the weight of large values. They are evicted right after write-back and must not push out
    // everything else before then.
    let value = entry.map_or(0, |cached| cached.value.len().min(VALUE_BYTES_MAX));
    (key.as_bytes().len() + value) as u64 + ENTRY_OVERHEAD_BYTES
}

/// Pins entries that have not been written back yet.
#[derive(Debug, Clone)]
struct PinPolicy(Arc<AtomicU64>);

impl Lifecycle<Key, Arc<CachedKeyState>> for PinPolicy {
    type RequestState = ();

    fn is_pinned(&self, _: &Key, state: &Arc<CachedKeyState>) -> bool {
        state.record > self.0.load(Ordering::Acquire)
    }
}

pub(crate) struct EntryCache {
    entries: Cache<Key, Arc<CachedKeyState>, ByteWeighter, RandomState, PinPolicy>,
    gate: FillGate<Mutex<u64>>,
    hasher: RandomState,
    /// The cache weight that one log record may use. Once a record exceeds both this weight and
    /// `BATCH_ITEMS_MAX` keys, its remaining changes are marked with `is_excess`.
    record_weight_max: u64,
    /// Held by a write until all of its changes are visible.
    write_lock: Mutex<()>,
    /// The last record whose changes are visible.
    visible: AtomicU64,
    /// The last record whose write has started.
    started: AtomicU64,
    hits: metrics::Counter,
    misses: metrics::Counter,
}

impl EntryCache {
    /// Creates a cache. `written` tracks the last record that has been written back to the storage
    /// engine.
    pub(crate) fn new(capacity_bytes: u64, written: Arc<AtomicU64>) -> Self {
        // This estimate only determines the initial size of the hash tables.
        let items = usize::try_from(capacity_bytes / 1_024).unwrap_or(1);
        let options = OptionsBuilder::new()
            .estimated_items_capacity(items)
            .weight_capacity(capacity_bytes)
            .hot_allocation(HOT_FRACTION)
            .build()
            .expect("both capacities are set");
        Self {
            visible: AtomicU64::new(written.load(Ordering::Acquire)),
            started: AtomicU64::new(written.load(Ordering::Acquire)),
            entries: Cache::with_options(
                options,
                ByteWeighter,
                RandomState::default(),
                PinPolicy(written),
            ),
            gate: FillGate::new(STRIPES),
            hasher: RandomState::default(),
            record_weight_max: capacity_bytes / 8,
            write_lock: Mutex::new(()),
            hits: metrics::counter!("kvstore_entry_cache_hits_total"),
            misses: metrics::counter!("kvstore_entry_cache_misses_total"),
        }
    }

    /// Looks up a key.
    ///
    /// # Errors
    /// Returns [`EngineError::WouldBlock`] if the lookup cannot be completed within `tier`.
    pub(crate) fn find(&self, key: &Key, tier: ReadTier) -> Result<EntryCacheLookup, EngineError> {
        let mut ticket = None;
        loop {
            match self.entries.get(key) {
                Some(state) if state.record <= self.visible.load(Ordering::Acquire) => {
                    self.hits.increment(1);
                    return Ok(EntryCacheLookup::Hit(state));
                }
                // Wait for the write to finish, because its other keys may not be in the cache yet.
                Some(_) if tier == ReadTier::Disk => drop(self.write_lock.lock()),
                Some(_) => return Err(EngineError::WouldBlock),
                None if tier == ReadTier::Cache => {
                    // Count misses only at this tier, because one read may try several tiers.
                    self.misses.increment(1);
                    return Err(EngineError::WouldBlock);
                }
                // Get the ticket and then check the cache again. A concurrent write is then either
                // found here or invalidates the ticket.
                None => match ticket.take() {
                    Some(ticket) => return Ok(EntryCacheLookup::Miss(ticket)),
                    None => ticket = Some(self.gate.ticket(self.stripe(key))),
                },
            }
        }
    }

    /// Looks up keys in order, and stops at the first one that is not cached or whose value exceeds
    /// `value_bytes_max`.
    pub(crate) fn find_while_cached(
        &self,
        keys: &[&str],
        value_bytes_max: usize,
    ) -> Vec<Arc<CachedKeyState>> {
        let is_small = |state: &CachedKeyState| {
            state.entry.as_ref().is_none_or(|cached| cached.value.len() <= value_bytes_max)
        };
        let find = |key: &&str| {
            self.entries.get(*key).filter(|state| {
                state.record <= self.visible.load(Ordering::Acquire) && is_small(state)
            })
        };
        let mut found = Vec::with_capacity(keys.len());
        found.extend(keys.iter().map_while(find));
        self.hits.increment(found.len() as u64);
        found
    }

    /// Returns a key's header without counting as an access. The header may belong to a write that
    /// is still in progress.
    pub(crate) fn peek_header(&self, key: &Key) -> Option<Option<Header>> {
        self.entries.peek(key).map(|state| state.entry.as_ref().map(|cached| cached.header))
    }

    /// Caches an entry read from the storage engine, or the fact that the key does not exist,
    /// unless the key may have been written since the ticket was issued.
    pub(crate) fn fill(&self, ticket: &FillTicket, key: &Key, entry: Option<(Header, &Value)>) {
        if entry.is_none_or(|(_, value)| value.len() <= VALUE_BYTES_MAX) {
            let state =
                CachedKeyState::stored(entry.map(|(header, value)| (header, value.clone())));
            self.gate.fill(ticket, || self.entries.insert(key.clone(), Arc::new(state)));
        }
    }

    /// Returns a ticket for filling the cache if the key is not cached.
    pub(crate) fn ticket_if_missing(&self, key: &Key) -> Option<FillTicket> {
        let ticket = self.gate.ticket(self.stripe(key));
        (!self.entries.contains_key(key)).then_some(ticket)
    }

    /// Starts adding the changes of a record. They become visible together when the returned guard
    /// is dropped.
    pub(crate) fn begin_write(&self, record: u64) -> CacheWrite<'_> {
        let guard = self.write_lock.lock();
        self.started.store(record, Ordering::SeqCst);
        CacheWrite { cache: self, record, added: Cell::default(), _guard: guard }
    }

    /// Runs `read` under a sequence lock. Returns `None` if any write overlapped it.
    pub(crate) fn between_writes<T>(&self, read: impl FnOnce() -> T) -> Option<T> {
        let visible = self.visible.load(Ordering::Acquire);
        let is_idle = || self.started.load(Ordering::SeqCst) == visible;
        is_idle().then(read).filter(|_| is_idle())
    }

    /// Evicts a state that has been written back and is not worth caching, unless the key has
    /// changed again.
    pub(crate) fn evict_transient(&self, key: &Key, transient: &Arc<CachedKeyState>) {
        drop(self.entries.remove_if(key, |state| Arc::ptr_eq(state, transient)));
    }

    /// Returns the approximate size of the cached entries in bytes.
    pub(crate) fn weight(&self) -> u64 {
        self.entries.weight()
    }

    #[expect(
        clippy::cast_possible_truncation,
        reason = "only the low bits are needed to choose a stripe"
    )]
    fn stripe(&self, key: &Key) -> usize {
        self.hasher.hash_one(key) as usize % STRIPES
    }
}

pub(crate) struct CacheWrite<'a> {
    cache: &'a EntryCache,
    record: u64,
    /// The number of keys that this write has added to the cache, and their total weight.
    added: Cell<(usize, u64)>,
    _guard: MutexGuard<'a, ()>,
}

impl CacheWrite<'_> {
    /// Stores the new state of a key.
    pub(crate) fn put(&self, key: &Key, entry: Option<(Header, &Value)>) -> Arc<CachedKeyState> {
        let entry = entry.map(|(header, value)| {
            // Copy the value, because a slice of the request would keep the entire body and its
            // memory reservation alive.
            CachedEntry {
                header,
                value: Value::from_stored(mapped::copy(&value.bytes), value.media_type.clone()),
            }
        });
        let (keys, weight) = self.added.get();
        self.added.set((keys + 1, weight + entry_weight(key, entry.as_ref())));
        let is_excess = keys >= BATCH_ITEMS_MAX && weight > self.cache.record_weight_max;
        let state = Arc::new(CachedKeyState { record: self.record, entry, is_excess });
        self.cache.gate.write(self.cache.stripe(key), || {
            self.cache.entries.insert(key.clone(), Arc::clone(&state))
        });
        state
    }
}

impl Drop for CacheWrite<'_> {
    fn drop(&mut self) {
        self.cache.visible.store(self.record, Ordering::Release);
    }
}

/// A lock around a stripe's write counter. It is a trait so that tests can substitute loom's mutex.
trait StripeLock {
    fn new() -> Self;
    fn with<R>(&self, action: impl FnOnce(&mut u64) -> R) -> R;
}

impl StripeLock for Mutex<u64> {
    fn new() -> Self {
        Self::new(0)
    }

    fn with<R>(&self, action: impl FnOnce(&mut u64) -> R) -> R {
        action(&mut self.lock())
    }
}

/// Permission to fill the cache, valid until the next write to the stripe.
#[derive(Debug)]
pub(crate) struct FillTicket {
    stripe: usize,
    writes: u64,
}

/// Rejects stale fills. All cache insertions run under its stripe locks.
struct FillGate<L> {
    stripes: Box<[L]>,
}

impl<L: StripeLock> FillGate<L> {
    fn new(stripes: usize) -> Self {
        Self { stripes: (0..stripes).map(|_| L::new()).collect() }
    }

    fn with<R: Default>(&self, stripe: usize, action: impl FnOnce(&mut u64) -> R) -> R {
        self.stripes.get(stripe).map(|lock| lock.with(action)).unwrap_or_default()
    }

    fn ticket(&self, stripe: usize) -> FillTicket {
        FillTicket { stripe, writes: self.with(stripe, |writes| *writes) }
    }

    fn fill(&self, ticket: &FillTicket, insert: impl FnOnce()) {
        self.with(ticket.stripe, |writes| {
            if *writes == ticket.writes {
                insert();
            }
        });
    }

    fn write(&self, stripe: usize, insert: impl FnOnce()) {
        self.with(stripe, |writes| {
            *writes += 1;
            insert();
        });
    }
}

#[cfg(test)]
mod tests;
