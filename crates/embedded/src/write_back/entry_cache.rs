//! The entry cache, which takes writes first (write-back). It is exact: a hit is never older than what any reader was told before.
//!
//! A write that is durable is put in here, and into the engine later, with many others. Until then its entries are pinned: none of them
//! makes room for another. What one record of the log changed is seen all at once, when the write ends.
//! A write counts as a use: it takes the place of what is there, so that keys which are written once do not drive out those that are
//! written all the time.
//!
//! Keys are spread over stripes. A fill takes a ticket, then looks here again, and reads the engine after that; it is refused if a key of
//! the stripe was written since. So nothing that was read before a write can take its place. (The tickets are ours rather than the cache
//! library's placeholders, so that exactness does not rest on that library's internals, and loom can run the very code.) After the lease
//! tokens of "Scaling Memcache at Facebook" (NSDI 2013).

use std::{
    hash::BuildHasher,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use foldhash::fast::RandomState;
use kvstore_storage::EngineError;
use kvstore_types::{Header, Key, Value};
use parking_lot::{Mutex, MutexGuard};
use quick_cache::{Lifecycle, Weighter, sync::Cache};

use crate::{engine::ReadTier, mapped};

/// Larger values are not worth their room.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// What an entry takes beside its key and value, about.
const ENTRY_OVERHEAD_BYTES: u64 = 200;
const STRIPES: usize = 1_024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CachedEntry {
    pub(crate) header: Header,
    pub(crate) value: Value,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyState {
    /// The record of the log that changed it; 0 for what was read from the engine.
    record: u64,
    /// `None`: there is no entry.
    pub(crate) entry: Option<CachedEntry>,
}

impl KeyState {
    /// The state of a key that is written to the storage engine without passing through the cache.
    pub(crate) fn uncached(entry: Option<(Header, Value)>) -> Self {
        Self { record: 0, entry: entry.map(|(header, value)| CachedEntry { header, value }) }
    }

    /// Whether it is to leave the cache once the engine has it.
    pub(crate) fn is_transient(&self) -> bool {
        self.entry.as_ref().is_none_or(|cached| cached.value.len() > VALUE_BYTES_MAX)
    }
}

pub(crate) enum Lookup {
    Hit(Arc<KeyState>),
    /// With the right to fill in what the tables have.
    Miss(FillTicket),
}

#[derive(Debug, Clone)]
struct ByteWeighter;

impl Weighter<Key, Arc<KeyState>> for ByteWeighter {
    fn weight(&self, key: &Key, state: &Arc<KeyState>) -> u64 {
        // Large values leave again at once. They must not drive out all others before.
        let value =
            state.entry.as_ref().map_or(0, |cached| cached.value.len().min(VALUE_BYTES_MAX));
        (key.as_bytes().len() + value) as u64 + ENTRY_OVERHEAD_BYTES
    }
}

/// Pins what the engine does not have yet.
#[derive(Debug, Clone)]
struct PinPolicy(Arc<AtomicU64>);

impl Lifecycle<Key, Arc<KeyState>> for PinPolicy {
    type RequestState = ();

    fn is_pinned(&self, _: &Key, state: &Arc<KeyState>) -> bool {
        state.record > self.0.load(Ordering::Acquire)
    }
}

pub(crate) struct EntryCache {
    entries: Cache<Key, Arc<KeyState>, ByteWeighter, RandomState, PinPolicy>,
    gate: FillGate<Mutex<u64>>,
    hasher: RandomState,
    /// Held by a write until all that it changed can be seen.
    write_lock: Mutex<()>,
    /// The last record whose changes can be seen.
    visible: AtomicU64,
    /// The last record whose write has begun.
    started: AtomicU64,
    hits: metrics::Counter,
    misses: metrics::Counter,
}

impl EntryCache {
    /// `written` is the last record that the engine has, and goes on with it.
    pub(crate) fn new(capacity_bytes: u64, written: Arc<AtomicU64>) -> Self {
        // An entry of a hundred bytes is what the estimate is for; it only sizes the first tables.
        let items = usize::try_from(capacity_bytes / 1_024).unwrap_or(1);
        Self {
            visible: AtomicU64::new(written.load(Ordering::Acquire)),
            started: AtomicU64::new(written.load(Ordering::Acquire)),
            entries: Cache::with(
                items,
                capacity_bytes,
                ByteWeighter,
                RandomState::default(),
                PinPolicy(written),
            ),
            gate: FillGate::new(STRIPES),
            hasher: RandomState::default(),
            write_lock: Mutex::new(()),
            hits: metrics::counter!("kvstore_entry_cache_hits_total"),
            misses: metrics::counter!("kvstore_entry_cache_misses_total"),
        }
    }

    /// Looks a key up.
    ///
    /// # Errors
    /// [`EngineError::WouldBlock`]: this tier does not tell.
    pub(crate) fn find(&self, key: &Key, tier: ReadTier) -> Result<Lookup, EngineError> {
        let mut ticket = None;
        loop {
            match self.entries.get(key) {
                Some(state) if state.record <= self.visible.load(Ordering::Acquire) => {
                    self.hits.increment(1);
                    return Ok(Lookup::Hit(state));
                }
                // Others that were changed with it may not be here yet.
                Some(_) if tier == ReadTier::Disk => drop(self.write_lock.lock()),
                Some(_) => return Err(EngineError::WouldBlock),
                None if tier == ReadTier::Cache => {
                    // Not counted elsewhere, since one read may ask at several tiers.
                    self.misses.increment(1);
                    return Err(EngineError::WouldBlock);
                }
                // The ticket comes before the look after which the engine is read: a write in between is found here, or refuses the fill.
                None => match ticket.take() {
                    Some(ticket) => return Ok(Lookup::Miss(ticket)),
                    None => ticket = Some(self.gate.ticket(self.stripe(key))),
                },
            }
        }
    }

    /// Looks keys up, as far as the first one that is not known, or has a value of more than `value_bytes_max`.
    pub(crate) fn find_all(&self, keys: &[&str], value_bytes_max: usize) -> Vec<Arc<KeyState>> {
        let is_small = |state: &KeyState| {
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

    /// The header alone, without counting as a use. It may be of a write that is under way.
    pub(crate) fn peek_header(&self, key: &Key) -> Option<Option<Header>> {
        self.entries.peek(key).map(|state| state.entry.as_ref().map(|cached| cached.header))
    }

    /// Puts in what was read, unless the key may have been written since the ticket.
    pub(crate) fn fill(&self, ticket: &FillTicket, key: &Key, header: Header, value: &Value) {
        if value.len() <= VALUE_BYTES_MAX {
            let state =
                KeyState { record: 0, entry: Some(CachedEntry { header, value: value.clone() }) };
            self.gate.fill(ticket, || self.entries.insert(key.clone(), Arc::new(state)));
        }
    }

    /// Begins to put in what a record changed. All of it can be seen once the write is dropped.
    pub(crate) fn begin_write(&self, record: u64) -> CacheWrite<'_> {
        let guard = self.write_lock.lock();
        self.started.store(record, Ordering::SeqCst);
        CacheWrite { cache: self, record, _guard: guard }
    }

    /// A sequence lock: gives the result of a read only where no write was under way at any time of it.
    pub(crate) fn between_writes<T>(&self, read: impl FnOnce() -> T) -> Option<T> {
        let visible = self.visible.load(Ordering::Acquire);
        let is_idle = || self.started.load(Ordering::SeqCst) == visible;
        is_idle().then(read).filter(|_| is_idle())
    }

    /// Lets go of what the engine has now and is not worth its room.
    pub(crate) fn release(&self, key: &Key, transient: &Arc<KeyState>) {
        drop(self.entries.remove_if(key, |state| Arc::ptr_eq(state, transient)));
    }

    /// Bytes that the entries take, about.
    pub(crate) fn weight(&self) -> u64 {
        self.entries.weight()
    }

    #[expect(
        clippy::cast_possible_truncation,
        reason = "the low bits are what a stripe is chosen by"
    )]
    fn stripe(&self, key: &Key) -> usize {
        self.hasher.hash_one(key) as usize % STRIPES
    }
}

pub(crate) struct CacheWrite<'a> {
    cache: &'a EntryCache,
    record: u64,
    _guard: MutexGuard<'a, ()>,
}

impl CacheWrite<'_> {
    /// Puts in what a key has now.
    pub(crate) fn put(&self, key: &Key, entry: Option<(Header, &Value)>) -> Arc<KeyState> {
        let entry = entry.map(|(header, value)| {
            // Copied: the bytes of a request keep its whole body alive, and its share of the memory budget.
            CachedEntry {
                header,
                value: Value::from_stored(mapped::copy(&value.bytes), value.media_type.clone()),
            }
        });
        let state = Arc::new(KeyState { record: self.record, entry });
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

/// A mutual exclusion over a stripe's count of writes, so that a model checker's can stand in for the real one.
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

/// The right to fill, as of a moment.
#[derive(Debug)]
pub(crate) struct FillTicket {
    stripe: usize,
    writes: u64,
}

/// Decides which fills may go in. The cache's own changes run inside its locks.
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
