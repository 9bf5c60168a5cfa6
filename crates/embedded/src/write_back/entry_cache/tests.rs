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

impl Lock for LoomMutex<u64> {
    fn new() -> Self {
        Self::new(0)
    }

    fn with<R>(&self, act: impl FnOnce(&mut u64) -> R) -> R {
        act(&mut self.lock().expect("no thread panics while it holds the lock"))
    }
}

/// One key: its value in the engine, and in the cache with the write that put it there.
struct Model {
    gate: Gate<LoomMutex<u64>>,
    engine: AtomicUsize,
    cache: LoomMutex<Option<(usize, usize)>>,
    /// The last write that the engine has.
    written: AtomicUsize,
}

impl Model {
    fn new(value: usize) -> Self {
        Self {
            gate: Gate::new(1),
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
fn a_reader_never_goes_back_while_a_key_is_filled_written_and_written_back() {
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
fn what_the_engine_lacks_is_not_evicted() {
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
fn a_fill_of_an_old_generation_does_not_reach_the_new_one() {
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
fn without_a_second_look_a_slow_fill_is_caught() {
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
fn what_is_written_often_is_not_driven_out_by_what_is_written_once() {
    let (cache, written) = cache(4 << 20);
    let (small, large) = (Value::from(vec![1; 100]), Value::from(vec![2; 4_000]));
    let often: Vec<Key> = keys("often").take(2_000).collect();
    let (mut once, mut missing, mut record) = (keys("once"), 0, 0);
    for round in 0..20 {
        for (place, key) in often.iter().enumerate() {
            missing += usize::from(round > 2 && cache.peek_header(key).is_none());
            record += 1;
            write(&cache, key, record, &small);
            // The stream brings twenty times the capacity in all.
            if place % 2 == 0 {
                write(&cache, &once.next().unwrap(), record, &large);
            }
            written.store(record, Ordering::Release);
        }
    }
    assert_eq!(missing, 0, "of {} writes", 17 * often.len());
    assert!(cache.weight() <= 4 << 20);
}

#[test]
fn what_is_not_written_back_stays_however_much_comes() {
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
    let there = unwritten
        .iter()
        .filter(|key| matches!(cache.find(key, ReadTier::Cache), Ok(Lookup::Hit(_))))
        .count();
    assert_eq!(there, unwritten.len());
    written.store(unwritten.len() as u64, Ordering::Release);
    for key in keys("more").take(5_000) {
        write(&cache, &key, 1, &value);
    }
    assert!(cache.weight() <= 1 << 20, "{} bytes stay", cache.weight());
}

#[test]
fn what_one_record_changed_is_seen_at_once() {
    let (cache, _) = cache(1 << 20);
    let (one, other) = (Key::new("one").unwrap(), Key::new("other").unwrap());
    let value = Value::from(vec![1; 10]);
    let under_way = cache.begin_write(1);
    under_way.put(&one, Some((header(1), &value)));
    assert!(
        matches!(cache.find(&one, ReadTier::Memory), Err(EngineError::WouldBlock)),
        "the other key is not there yet"
    );
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            cache.find(&one, ReadTier::Disk).is_ok_and(|found| matches!(found, Lookup::Hit(_)))
        });
        under_way.put(&other, Some((header(1), &value)));
        drop(under_way);
        assert!(reader.join().unwrap(), "it is read once the write has ended");
    });
    assert!(matches!(cache.find(&other, ReadTier::Cache), Ok(Lookup::Hit(_))));
}

#[test]
fn a_read_of_several_keys_counts_only_between_two_writes() {
    let (cache, _) = cache(1 << 20);
    let (key, value) = (Key::new("key").unwrap(), Value::from(vec![1; 10]));
    assert_eq!(cache.between_writes(|| ()), Some(()));
    assert_eq!(
        cache.between_writes(|| write(&cache, &key, 1, &value)),
        None,
        "a write came and went"
    );
    let under_way = cache.between_writes(|| cache.begin_write(2));
    assert!(under_way.is_none(), "a write began");
    let under_way = cache.begin_write(3);
    assert_eq!(cache.between_writes(|| ()), None, "a write is under way");
    drop(under_way);
    assert_eq!(cache.between_writes(|| ()), Some(()));
}
