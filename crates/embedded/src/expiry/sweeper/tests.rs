//! Tests the expiry sweeper step by step with a simulated clock.

use kvstore_storage::MemoryPlan;
use kvstore_types::{
    Item, Key, KeyRange, Mutation, Outcome, Projection, RangeQuery, Timestamp, Ttl, WriteBatch,
};

use super::*;
use crate::{
    config::EmbeddedConfig,
    engine::{PreparedWrite, reference_model::MemoryEngine},
    expiry::clock_discipline::tests::SimulatedClock,
    read_tier::ReadTier,
    rocksdb::{RocksEngine, deletes_skipped_by},
};

const START: Timestamp = Timestamp::from_micros(1_795_000_000_000_000);
const HOUR: i64 = 3_600;

/// A running store whose sweeper is driven by the test instead of a thread.
struct SweeperHarness<E> {
    engine: Arc<E>,
    time: Arc<StoreClock>,
    committer: Arc<Committer>,
    sweeper: SweeperThread<E>,
}

impl<E: Engine> SweeperHarness<E> {
    fn open(engine: &Arc<E>, clock: &Arc<SimulatedClock>) -> Self {
        let (time, discipline) =
            StoreClock::start(&**engine, clock.clone()).expect("the saved clock state");
        let time = Arc::new(time);
        let committer =
            Arc::new(Committer::start(Arc::clone(engine), Arc::clone(&time)).expect("a thread"));
        let sweeper =
            SweeperThread::new(engine, &committer, &time, Some(discipline), Arc::default());
        Self { engine: Arc::clone(engine), time, committer, sweeper }
    }

    async fn put(&self, keys: impl Iterator<Item = String>, seconds: u64) {
        let item = |key: String| Item {
            key: Key::new(&key).expect("a key"),
            mutation: Mutation::Put { value: "value".into(), ttl: Ttl::from_seconds(seconds).ok() },
            condition: None,
        };
        let batch = Arc::new(WriteBatch::new(keys.map(item).collect(), None).expect("a batch"));
        let outcome =
            self.committer.submit(PreparedWrite::new(batch, None), None).await.expect("a write");
        assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
    }

    fn is_visible(&self, key: &str) -> bool {
        let key = Key::new(key).expect("a key");
        self.engine
            .get(&key, Projection::Header, self.time.now(), ReadTier::Disk)
            .expect("a read")
            .is_some()
    }

    fn sweep(&mut self) {
        self.sweeper.run_maintenance(Duration::ZERO).expect("the store should be running");
    }

    /// Returns the number of stored entries that have a TTL.
    fn stored(&self) -> usize {
        self.engine
            .expired_entries(None, START.plus_seconds(1_000_000_000), usize::MAX)
            .expect("the index")
            .len()
    }
}

fn one(key: &str) -> impl Iterator<Item = String> {
    std::iter::once(key.to_owned())
}

/// A wrong clock at one startup must not delete entries or stop expiry after the next startup.
#[tokio::test]
async fn clock_that_is_ahead_at_startup_deletes_nothing() {
    let engine = Arc::new(MemoryEngine::default());
    SweeperHarness::open(&engine, &SimulatedClock::at(START)).put(one("session"), 600).await;

    let ahead = SimulatedClock::at(START.plus_seconds(24 * 3_600));
    let mut harness = SweeperHarness::open(&engine, &ahead);
    harness.put(one("short"), 1).await;
    ahead.advance(60);
    harness.sweep();
    assert!(!harness.is_visible("session"), "the entry has expired according to this clock");
    assert_eq!(
        harness.stored(),
        1,
        "an entry written under this clock should be deleted when it expires by this clock"
    );

    let correct = SimulatedClock::at(START.plus_seconds(120));
    let mut harness = SweeperHarness::open(&engine, &correct);
    assert!(harness.is_visible("session"), "the entry has eight minutes left");
    harness.put(one("short"), 5).await;
    correct.advance(6);
    assert!(!harness.is_visible("short"), "the store clock should keep running");
    correct.advance(600);
    harness.sweep();
    assert_eq!(
        (harness.is_visible("session"), harness.stored()),
        (false, 0),
        "the entry should expire on time"
    );
}

/// This happens when a hardware clock in local time is read as UTC until the network comes up.
#[tokio::test]
async fn clock_correction_after_startup_restores_hidden_entries() {
    let engine = Arc::new(MemoryEngine::default());
    SweeperHarness::open(&engine, &SimulatedClock::at(START)).put(one("session"), 600).await;
    let clock = SimulatedClock::at(START.plus_seconds(2 * 3_600));
    let mut harness = SweeperHarness::open(&engine, &clock);
    harness.sweep();
    assert!(!harness.is_visible("session") && harness.time.skipped_time().is_some());
    clock.advance(30);
    clock.shift_wall_clock(-2 * HOUR);
    harness.sweep();
    assert!(harness.is_visible("session") && harness.time.skipped_time().is_none());
    harness.put(one("short"), 5).await;
    clock.advance(6);
    assert!(!harness.is_visible("short"));
}

#[tokio::test]
async fn entries_that_expired_during_downtime_are_deleted_after_an_hour() {
    let engine = Arc::new(MemoryEngine::default());
    SweeperHarness::open(&engine, &SimulatedClock::at(START)).put(one("session"), 600).await;
    let clock = SimulatedClock::at(START.plus_seconds(24 * 3_600));
    let mut harness = SweeperHarness::open(&engine, &clock);
    clock.advance(60);
    harness.sweep();
    assert_eq!((harness.stored(), harness.time.skipped_time().is_some()), (1, true));
    clock.advance(HOUR - 60);
    harness.sweep();
    assert_eq!((harness.stored(), harness.time.skipped_time().is_some()), (0, false));
}

#[tokio::test]
async fn partial_clock_correction_continues_the_probation() {
    let engine = Arc::new(MemoryEngine::default());
    SweeperHarness::open(&engine, &SimulatedClock::at(START)).put(one("session"), 600).await;
    let clock = SimulatedClock::at(START.plus_seconds(24 * 3_600));
    let mut harness = SweeperHarness::open(&engine, &clock);
    clock.shift_wall_clock(-2 * HOUR);
    harness.sweep();
    assert_eq!((harness.stored(), harness.time.skipped_time().is_some()), (1, true));
}

/// A jump is followed and then corrected, with or without restarts in between.
#[tokio::test]
async fn wrong_jump_deletes_no_live_entry_and_revives_no_expired_lock() {
    for (restarts_while_wrong, is_corrected_while_stopped) in
        [(false, false), (false, true), (true, false), (true, true)]
    {
        let dir = tempfile::TempDir::new().expect("a directory");
        let (engine, clock) = (rocks(dir.path()), SimulatedClock::at(START));
        let mut harness = SweeperHarness::open(&engine, &clock);
        harness.put(one("session"), 600).await;
        harness.put(one("old lock"), 35).await;
        clock.shift_wall_clock(2 * HOUR);
        harness.sweep();
        assert!(harness.is_visible("session"));
        clock.advance(30);
        harness.sweep();
        harness.put(one("new lock"), 5).await;
        if restarts_while_wrong {
            harness = SweeperHarness::open(&engine, &clock);
        }
        // The locks expire between two sweeps.
        clock.advance(10);
        let visible = |harness: &SweeperHarness<_>| {
            ["session", "old lock", "new lock"].map(|key| harness.is_visible(key))
        };
        assert_eq!(visible(&harness), [false; 3]);
        clock.shift_wall_clock(-2 * HOUR);
        if is_corrected_while_stopped {
            harness.time.save_before_shutdown(&*engine).expect("saved");
            harness = SweeperHarness::open(&engine, &clock);
        }
        harness.sweep();
        assert_eq!(
            visible(&harness),
            [true, false, false],
            "{restarts_while_wrong} {is_corrected_while_stopped}"
        );
        assert_eq!(harness.time.ahead_micros(), 0);
    }
}

#[tokio::test]
async fn lock_that_expired_just_before_a_shutdown_does_not_return_with_a_slow_clock() {
    let (engine, clock) = (Arc::new(MemoryEngine::default()), SimulatedClock::at(START));
    let harness = SweeperHarness::open(&engine, &clock);
    harness.put(one("lock"), 5).await;
    clock.advance(6);
    harness.time.save_before_shutdown(&*engine).expect("saved");
    clock.shift_wall_clock(-2 * HOUR);
    assert!(!SweeperHarness::open(&engine, &clock).is_visible("lock"));
}

fn rocks(dir: &std::path::Path) -> Arc<RocksEngine> {
    let config = EmbeddedConfig {
        memory: MemoryPlan::from_mb(64),
        min_free_space_bytes: 0,
        ..EmbeddedConfig::new(dir)
    };
    Arc::new(RocksEngine::open(&config).expect("a new store"))
}

/// A fixed deletion rate would fall behind under a heavy write load.
#[tokio::test]
async fn sweeper_keeps_up_with_the_write_rate() {
    const BATCH_SIZE: usize = 2_000;
    let dir = tempfile::TempDir::new().expect("a directory");
    let (engine, clock) = (rocks(dir.path()), SimulatedClock::at(START));
    let mut harness = SweeperHarness::open(&engine, &clock);
    for round in 0..10 {
        harness.put((0..BATCH_SIZE).map(|number| format!("{round}-{number}")), 1).await;
        clock.advance(2);
        harness.sweeper.reclaim().expect("the store should be running").expect("a sweep");
        assert_eq!(
            harness.stored(),
            0,
            "one pass in round {round} should delete everything written since the previous pass"
        );
    }
}

/// A search for expired entries must not scan the tombstones left by earlier deletions.
#[tokio::test]
async fn search_does_not_revisit_deleted_entries() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let (engine, clock) = (rocks(dir.path()), SimulatedClock::at(START));
    let mut harness = SweeperHarness::open(&engine, &clock);
    for round in 0..5 {
        harness.put((0..2_000).map(|number| format!("{round}-{number}")), 1).await;
    }
    clock.advance(2);
    harness.sweep();
    assert_eq!(harness.stored(), 0);
    let search = || {
        assert_eq!(
            engine
                .expired_entries(harness.sweeper.search_cursor.as_ref(), harness.time.now(), 1_000)
                .expect("the index"),
            []
        )
    };
    assert_eq!(deletes_skipped_by(search), 0);
}

/// Reading a page that skips many expired entries can take up to 100 ms, which would block all
/// other requests on the async worker.
#[tokio::test]
async fn page_over_many_expired_entries_is_not_read_on_async_worker() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let (engine, clock) = (rocks(dir.path()), SimulatedClock::at(START));
    let mut harness = SweeperHarness::open(&engine, &clock);
    harness.put((0..2_000).map(|number| format!("a-{number}")), 1).await;
    harness.put(one("b"), 1_000).await;
    clock.advance(2);
    let page = |harness: &SweeperHarness<_>, range, tier| {
        engine.read_range(
            &RangeQuery { limit: 10, ..RangeQuery::of(range) },
            harness.time.now(),
            tier,
        )
    };
    for state in ["expired", "removed"] {
        assert!(
            matches!(
                page(&harness, KeyRange::all(), ReadTier::Memory),
                Err(EngineError::WouldBlock)
            ),
            "{state}"
        );
        assert_eq!(
            page(&harness, KeyRange::all(), ReadTier::Disk).expect("a page").value.entries.len(),
            1,
            "{state}"
        );
        assert_eq!(
            page(&harness, KeyRange::prefix("b"), ReadTier::Memory)
                .expect("a page")
                .value
                .entries
                .len(),
            1,
            "{state}"
        );
        harness.sweep();
    }
    assert_eq!(harness.stored(), 1);
}
