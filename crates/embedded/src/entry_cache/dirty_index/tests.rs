//! Uses loom to check interleavings of fills, writes, write-back, evictions and generation swaps.

use loom::{
    model::Builder,
    sync::{
        Arc, Mutex as LoomMutex,
        atomic::{AtomicU64, Ordering},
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

impl StripeLock for LoomMutex<Stripe> {
    fn with<R>(&self, act: impl FnOnce(&mut Stripe) -> R) -> R {
        act(&mut self.lock().expect("no thread panics while it holds the lock"))
    }
}

/// A model of one key, whose value is the number of the record that wrote it.
struct CachedKeyModel {
    key: Key,
    index: DirtyIndex<LoomMutex<Stripe>>,
    engine: AtomicU64,
    cache: LoomMutex<Option<u64>>,
}

impl CachedKeyModel {
    fn new(value: u64) -> Self {
        Self {
            key: Key::new("key").expect("a key"),
            index: DirtyIndex::new(1),
            engine: AtomicU64::new(value),
            cache: LoomMutex::new(None),
        }
    }

    fn set_cached(&self, value: Option<u64>) {
        *self.cache.lock().expect("no panic") = value;
    }

    fn read(&self) -> u64 {
        let cached = *self.cache.lock().expect("no panic");
        let admit = |state: &std::sync::Arc<CachedKeyState>| self.set_cached(Some(state.record));
        cached.unwrap_or_else(|| match self.index.find(&self.key, admit) {
            EntryCacheLookup::Hit(state) => state.record,
            EntryCacheLookup::Miss(ticket) => {
                let value = self.engine.load(Ordering::SeqCst);
                self.index.fill(&self.key, &ticket, || self.set_cached(Some(value)));
                value
            }
        })
    }

    fn write(&self, value: u64) -> std::sync::Arc<CachedKeyState> {
        let state = CachedKeyState::new(value, None).into();
        self.index.write(&self.key, &state, || self.set_cached(Some(value)));
        state
    }

    fn write_back(&self, state: &std::sync::Arc<CachedKeyState>) {
        self.engine.store(state.record, Ordering::SeqCst);
        self.index.mark_written(&self.key, state);
    }

    fn evict(&self) {
        self.set_cached(None);
    }
}

#[test]
fn reads_are_monotonic_during_fill_write_and_write_back() {
    model(|| {
        let state = Arc::new(CachedKeyModel::new(1));
        let writer = {
            let state = Arc::clone(&state);
            thread::spawn(move || {
                state.write_back(&state.write(2));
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
fn dirty_entry_survives_eviction() {
    model(|| {
        let state = Arc::new(CachedKeyModel::new(1));
        let evicter = {
            let state = Arc::clone(&state);
            thread::spawn(move || {
                state.read();
                state.evict();
            })
        };
        let written = state.write(2);
        assert_eq!(state.read(), 2, "the write is not in the storage engine yet");
        state.write_back(&written);
        assert_eq!(state.read(), 2);
        evicter.join().expect("the evicter should finish");
        assert_eq!(state.read(), 2);
    });
}

#[test]
fn fill_of_old_generation_does_not_affect_new_one() {
    model(|| {
        let generations = Arc::new([CachedKeyModel::new(1), CachedKeyModel::new(5)]);
        let current = Arc::new(AtomicU64::new(0));
        let filler = {
            let (generations, current) = (Arc::clone(&generations), Arc::clone(&current));
            thread::spawn(move || generations[current.load(Ordering::SeqCst) as usize].read())
        };
        current.store(1, Ordering::SeqCst);
        assert_eq!(
            generations[current.load(Ordering::SeqCst) as usize].read(),
            5,
            "a reader after the swap saw the old contents"
        );
        filler.join().expect("the filler should finish");
        assert_eq!(generations[current.load(Ordering::SeqCst) as usize].read(), 5);
    });
}

/// Fills without a ticket on purpose. Loom finds the resulting stale value, which shows that
/// the tests above can fail.
#[test]
#[should_panic(expected = "a slow fill cached a stale value")]
fn loom_detects_stale_fill_without_ticket() {
    model(|| {
        let state = Arc::new(CachedKeyModel::new(1));
        let writer = {
            let state = Arc::clone(&state);
            thread::spawn(move || state.write(2))
        };
        state.set_cached(Some(state.engine.load(Ordering::SeqCst)));
        writer.join().expect("the writer should finish");
        assert_eq!(state.read(), 2, "a slow fill cached a stale value");
    });
}
