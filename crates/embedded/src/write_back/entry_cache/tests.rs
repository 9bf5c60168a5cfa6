//! The gate under loom: every interleaving of fills, a write, its way to the engine, evictions and a swap of generations. And what stays in the cache.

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

/// Every interleaving with up to three preemptions; without a bound the search takes hours.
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

/// One key: its value in the engine, and in the cache with the write that put it there.
struct Model {
    gate: FillGate<LoomMutex<u64>>,
    engine: AtomicUsize,
    cache: LoomMutex<Option<(usize, usize)>>,
    /// The last write that the engine has.
    written: AtomicUsize,
}

impl Model {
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
        let state = Arc::new(Model::new(1));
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
        writer.join().expect("the writer ends");
        assert_eq!(state.read(), 2, "a read after the acknowledgement missed the write");
        filler.join().expect("the filler ends");
        assert_eq!(state.read(), 2, "a slow fill put an old value in");
    });
}

#[test]
fn dirty_entry_is_not_evicted() {
    model(|| {
        let state = Arc::new(Model::new(1));
        let evicter = {
            let state = Arc::clone(&state);
            thread::spawn(move || {
                state.read();
                state.evict();
            })
        };
        state.write(2);
        assert_eq!(state.read(), 2, "it was written, and is only in the cache");
        state.write_back(2);
        assert_eq!(state.read(), 2);
        evicter.join().expect("the evicter ends");
        assert_eq!(state.read(), 2);
    });
}

#[test]
fn fill_of_old_generation_does_not_affect_new_one() {
    model(|| {
        let generations = Arc::new([Model::new(1), Model::new(5)]);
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
        filler.join().expect("the filler ends");
        assert_eq!(generations[current.load(Ordering::SeqCst)].read(), 5);
    });
}

/// The deliberate fault: with a ticket of after the look, as if there were no second one, loom finds the stale value. So the tests above can fail.
#[test]
#[should_panic(expected = "a slow fill put an old value in")]
fn loom_detects_stale_fill_without_second_check() {
    model(|| {
        let state = Arc::new(Model::new(1));
        let writer = {
            let state = Arc::clone(&state);
            thread::spawn(move || state.write(2))
        };
        if state.cached().is_none() {
            let ticket = state.gate.ticket(0);
            let value = state.engine.load(Ordering::SeqCst);
            state.gate.fill(&ticket, || state.set(value, 0));
        }
        writer.join().expect("the writer ends");
        assert_eq!(state.read(), 2, "a slow fill put an old value in");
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

/// Each write removed the key and put it in as a new one. Beside a stream of keys that were written once, PUT to keys that it wrote every
/// few seconds found ever fewer of them, and read their records from disk.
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
            // The stream brings twenty times the capacity in all.
            if index % 2 == 0 {
                write(&cache, &once.next().unwrap(), record, &large);
            }
            written.store(record, Ordering::Release);
        }
    }
    assert_eq!(missing, 0, "of {} writes", 17 * often.len());
    assert!(cache.weight() <= 4 << 20);
}

#[test]
fn dirty_entries_stay_pinned_beyond_capacity() {
    let (cache, written) = cache(1 << 20);
    let value = Value::from(vec![1; 1_000]);
    // Three times what it holds.
    let unwritten: Vec<Key> = keys("unwritten").take(2_500).collect();
    for (number, key) in (1..).zip(&unwritten) {
        write(&cache, key, number, &value);
    }
    for key in keys("read").take(5_000) {
        let Ok(Lookup::Miss(ticket)) = cache.find(&key, ReadTier::Disk) else {
            panic!("nobody wrote it")
        };
        cache.fill(&ticket, &key, header(0), &value);
    }
    let cached = unwritten
        .iter()
        .filter(|key| matches!(cache.find(key, ReadTier::Cache), Ok(Lookup::Hit(_))))
        .count();
    assert_eq!(cached, unwritten.len());
    written.store(unwritten.len() as u64, Ordering::Release);
    for key in keys("more").take(5_000) {
        write(&cache, &key, 1, &value);
    }
    assert!(cache.weight() <= 1 << 20, "{} bytes stay", cache.weight());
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
        "the other key is not there yet"
    );
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            cache.find(&one, ReadTier::Disk).is_ok_and(|found| matches!(found, Lookup::Hit(_)))
        });
        pending_write.put(&other, Some((header(1), &value)));
        drop(pending_write);
        assert!(reader.join().unwrap(), "it is read once the write has ended");
    });
    assert!(matches!(cache.find(&other, ReadTier::Cache), Ok(Lookup::Hit(_))));
}

#[test]
fn multi_key_read_is_discarded_if_a_write_overlaps() {
    let (cache, _) = cache(1 << 20);
    let (key, value) = (Key::new("key").unwrap(), Value::from(vec![1; 10]));
    assert_eq!(cache.between_writes(|| ()), Some(()));
    assert_eq!(
        cache.between_writes(|| write(&cache, &key, 1, &value)),
        None,
        "a write came and went"
    );
    let pending_write = cache.between_writes(|| cache.begin_write(2));
    assert!(pending_write.is_none(), "a write began");
    let pending_write = cache.begin_write(3);
    assert_eq!(cache.between_writes(|| ()), None, "a write is under way");
    drop(pending_write);
    assert_eq!(cache.between_writes(|| ()), Some(()));
}
