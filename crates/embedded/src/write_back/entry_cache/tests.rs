//! Tests the eviction policy, and uses loom to check the fill gate against interleavings of fills,
//! writes, write-back, evictions and generation swaps.

use kvstore_types::{Revision, Timestamp};
use loom::{
    model::Builder,
    sync::{
        Arc, Mutex as LoomMutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use super::*;

/// Checks every interleaving with up to three preemptions. An unbounded search would take hours.
fn model(run: impl Fn() + Sync + Send + 'static) {
    let mut builder = Builder::new();
    builder.preemption_bound = Some(3);
    builder.check(run);
}

impl StripeLock for LoomMutex<u64> {
    fn new() -> Self {
        Self::new(0)
    }

    fn with<R>(&self, act: impl FnOnce(&mut u64) -> R) -> R {
        act(&mut self.lock().expect("no thread panics while it holds the lock"))
    }
}

/// A model of one key. `engine` is its value in the storage engine. `cache` holds its cached value
/// together with the number of the write that stored that value.
struct CachedKeyModel {
    gate: FillGate<LoomMutex<u64>>,
    engine: AtomicUsize,
    cache: LoomMutex<Option<(usize, usize)>>,
    /// The last write that was written back.
    written: AtomicUsize,
}

impl CachedKeyModel {
    fn new(value: usize) -> Self {
        Self {
            gate: FillGate::new(1),
            engine: AtomicUsize::new(value),
            cache: LoomMutex::new(None),
            written: AtomicUsize::new(0),
        }
    }

    fn cached(&self) -> Option<usize> {
        self.cache.lock().expect("no panic").map(|(value, _)| value)
    }

    fn set(&self, value: usize, write: usize) {
        *self.cache.lock().expect("no panic") = Some((value, write));
    }

    fn read(&self) -> usize {
        if let Some(hit) = self.cached() {
            return hit;
        }
        let ticket = self.gate.ticket(0);
        if let Some(hit) = self.cached() {
            return hit;
        }
        let value = self.engine.load(Ordering::SeqCst);
        self.gate.fill(&ticket, || self.set(value, 0));
        value
    }

    fn write(&self, value: usize) {
        self.gate.write(0, || self.set(value, 1));
    }

    fn write_back(&self, value: usize) {
        self.engine.store(value, Ordering::SeqCst);
        self.written.store(1, Ordering::SeqCst);
    }

    fn evict(&self) {
        let mut cache = self.cache.lock().expect("no panic");
        if cache.is_some_and(|(_, write)| write <= self.written.load(Ordering::SeqCst)) {
            *cache = None;
        }
    }
}

#[test]
fn reads_are_monotonic_during_fill_write_and_write_back() {
    model(|| {
        let state = Arc::new(CachedKeyModel::new(1));
        let writer = {
            let state = Arc::clone(&state);
            thread::spawn(move || {
                state.write(2);
                state.write_back(2);
                state.evict();
            })
        };
        let filler = {
            let state = Arc::clone(&state);
            thread::spawn(move || state.read())
        };
        let first = state.read();
        let second = state.read();
        assert!(second >= first, "read {second} after {first}");
        writer.join().expect("the writer should finish");
        assert_eq!(state.read(), 2, "a read after the acknowledgement missed the write");
        filler.join().expect("the filler should finish");
        assert_eq!(state.read(), 2, "a slow fill cached a stale value");
    });
}

#[test]
fn dirty_entry_is_not_evicted() {
    model(|| {
        let state = Arc::new(CachedKeyModel::new(1));
        let evicter = {
            let state = Arc::clone(&state);
            thread::spawn(move || {
                state.read();
                state.evict();
            })
        };
        state.write(2);
        assert_eq!(state.read(), 2, "the write exists only in the cache and must not be evicted");
        state.write_back(2);
        assert_eq!(state.read(), 2);
        evicter.join().expect("the evicter should finish");
        assert_eq!(state.read(), 2);
    });
}

#[test]
fn fill_of_old_generation_does_not_affect_new_one() {
    model(|| {
        let generations = Arc::new([CachedKeyModel::new(1), CachedKeyModel::new(5)]);
        let current = Arc::new(AtomicUsize::new(0));
        let filler = {
            let (generations, current) = (Arc::clone(&generations), Arc::clone(&current));
            thread::spawn(move || generations[current.load(Ordering::SeqCst)].read())
        };
        current.store(1, Ordering::SeqCst);
        assert_eq!(
            generations[current.load(Ordering::SeqCst)].read(),
            5,
            "a reader after the swap saw the old contents"
        );
        filler.join().expect("the filler should finish");
        assert_eq!(generations[current.load(Ordering::SeqCst)].read(), 5);
    });
}

/// Omits the second cache check on purpose. Loom finds the resulting stale value, which shows that
/// the tests above can fail.
#[test]
#[should_panic(expected = "a slow fill cached a stale value")]
fn loom_detects_stale_fill_without_second_check() {
    model(|| {
        let state = Arc::new(CachedKeyModel::new(1));
        let writer = {
            let state = Arc::clone(&state);
            thread::spawn(move || state.write(2))
        };
        if state.cached().is_none() {
            let ticket = state.gate.ticket(0);
            let value = state.engine.load(Ordering::SeqCst);
            state.gate.fill(&ticket, || state.set(value, 0));
        }
        writer.join().expect("the writer should finish");
        assert_eq!(state.read(), 2, "a slow fill cached a stale value");
    });
}

fn cache(bytes: u64) -> (EntryCache, std::sync::Arc<AtomicU64>) {
    let written = std::sync::Arc::default();
    (EntryCache::new(bytes, std::sync::Arc::clone(&written)), written)
}

fn header(revision: u64) -> Header {
    let at = Timestamp::ZERO;
    Header {
        version: revision,
        revision: Revision(revision),
        created_at: at,
        updated_at: at,
        expires_at: None,
        value_len: 100,
    }
}

fn write(cache: &EntryCache, key: &Key, record: u64, value: &Value) {
    cache.begin_write(record).put(key, Some((header(record), value)));
}

fn keys(prefix: &str) -> impl Iterator<Item = Key> {
    (0..).map(move |n| Key::new(&format!("{prefix}/{n}")).unwrap())
}

/// If a write removed and reinserted its key, a stream of one-off writes would evict frequently
/// written keys, and their next writes would have to read from disk.
#[test]
fn one_off_writes_do_not_evict_frequently_written_keys() {
    let (cache, written) = cache(4 << 20);
    let (small, large) = (Value::from(vec![1; 100]), Value::from(vec![2; 4_000]));
    let often: Vec<Key> = keys("often").take(2_000).collect();
    let (mut once, mut missing, mut record) = (keys("once"), 0, 0);
    for round in 0..20 {
        for (index, key) in often.iter().enumerate() {
            missing += usize::from(round > 2 && cache.peek_header(key).is_none());
            record += 1;
            write(&cache, key, record, &small);
            // In total, the stream writes twenty times the cache capacity.
            if index % 2 == 0 {
                write(&cache, &once.next().unwrap(), record, &large);
            }
            written.store(record, Ordering::Release);
        }
    }
    assert_eq!(missing, 0, "misses in {} writes", 17 * often.len());
    assert!(cache.weight() <= 4 << 20);
}

#[test]
fn dirty_entries_stay_pinned_beyond_capacity() {
    let (cache, written) = cache(1 << 20);
    let value = Value::from(vec![1; 1_000]);
    // Three times the cache capacity.
    let unwritten: Vec<Key> = keys("unwritten").take(2_500).collect();
    for (number, key) in (1..).zip(&unwritten) {
        write(&cache, key, number, &value);
    }
    for key in keys("read").take(5_000) {
        let Ok(EntryCacheLookup::Miss(ticket)) = cache.find(&key, ReadTier::Disk) else {
            panic!("the key should not be cached")
        };
        cache.fill(&ticket, &key, Some((header(0), &value)));
    }
    let cached = unwritten
        .iter()
        .filter(|key| matches!(cache.find(key, ReadTier::Cache), Ok(EntryCacheLookup::Hit(_))))
        .count();
    assert_eq!(cached, unwritten.len());
    written.store(unwritten.len() as u64, Ordering::Release);
    for key in keys("more").take(5_000) {
        write(&cache, &key, 1, &value);
    }
    assert!(cache.weight() <= 1 << 20, "{} bytes remain cached", cache.weight());
}

#[test]
fn changes_of_one_record_become_visible_atomically() {
    let (cache, _) = cache(1 << 20);
    let (one, other) = (Key::new("one").unwrap(), Key::new("other").unwrap());
    let value = Value::from(vec![1; 10]);
    let pending_write = cache.begin_write(1);
    pending_write.put(&one, Some((header(1), &value)));
    assert!(
        matches!(cache.find(&one, ReadTier::Memory), Err(EngineError::WouldBlock)),
        "the other key of the record is not cached yet"
    );
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            cache
                .find(&one, ReadTier::Disk)
                .is_ok_and(|found| matches!(found, EntryCacheLookup::Hit(_)))
        });
        pending_write.put(&other, Some((header(1), &value)));
        drop(pending_write);
        assert!(reader.join().unwrap(), "the read should succeed once the write has finished");
    });
    assert!(matches!(cache.find(&other, ReadTier::Cache), Ok(EntryCacheLookup::Hit(_))));
}

#[test]
fn multi_key_read_is_discarded_if_a_write_overlaps() {
    let (cache, _) = cache(1 << 20);
    let (key, value) = (Key::new("key").unwrap(), Value::from(vec![1; 10]));
    assert_eq!(cache.between_writes(|| ()), Some(()));
    assert_eq!(
        cache.between_writes(|| write(&cache, &key, 1, &value)),
        None,
        "a write ran during the read"
    );
    let pending_write = cache.between_writes(|| cache.begin_write(2));
    assert!(pending_write.is_none(), "a write started during the read");
    let pending_write = cache.begin_write(3);
    assert_eq!(cache.between_writes(|| ()), None, "a write is in progress");
    drop(pending_write);
    assert_eq!(cache.between_writes(|| ()), Some(()));
}

/// If the whole record were pinned in the eviction lists, every insertion would scan those lists,
/// and the largest transaction would block the committer for many seconds.
#[test]
fn record_larger_than_the_cache_is_readable_without_overfilling_it() {
    const CAPACITY: u64 = 8 << 20;
    let cache = EntryCache::new(CAPACITY, std::sync::Arc::default());
    let keys: Vec<_> = (0..kvstore_types::limits::TRANSACTION_ITEMS_MAX)
        .map(|number| Key::new(&format!("k{number}")).expect("a key"))
        .collect();
    let write = cache.begin_write(1);
    let states: Vec<_> = keys.iter().map(|key| write.put(key, None)).collect();
    drop(write);
    assert!(cache.weight() < CAPACITY, "{}", cache.weight());
    assert!(keys.iter().all(|key| cache.find(key, ReadTier::Cache).is_ok()));
    keys.iter().zip(&states).for_each(|(key, state)| cache.evict_transient(key, state));
    assert_eq!((cache.weight(), cache.entries.len()), (0, 0));
}
