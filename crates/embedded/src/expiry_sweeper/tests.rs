//! The expiry sweeper's work step by step, on a machine whose clock is set by the test.

use kvstore_storage::MemoryPlan;
use kvstore_types::{
    Item, Key, KeyRange, Mutation, Outcome, Projection, RangeQuery, Timestamp, Ttl, WriteBatch,
};

use super::*;
use crate::{
    clock_discipline::tests::Machine,
    config::EmbeddedConfig,
    engine::{Proposal, ReadTier},
    memory::MemoryEngine,
    rocksdb::{RocksEngine, deletes_skipped_by},
};

const START: Timestamp = Timestamp::from_micros(1_795_000_000_000_000);
const HOUR: i64 = 3_600;

/// A store between a start and a stop, without the thread that keeps its house.
struct House<E> {
    engine: Arc<E>,
    time: Arc<StoreTime>,
    committer: Arc<Committer>,
    keeper: SweeperThread<E>,
}

impl<E: Engine> House<E> {
    fn open(engine: &Arc<E>, machine: &Arc<Machine>) -> Self {
        let (time, discipline) =
            StoreTime::start(&**engine, machine.clone()).expect("what is known of the clock");
        let time = Arc::new(time);
        let committer =
            Arc::new(Committer::start(Arc::clone(engine), Arc::clone(&time)).expect("a thread"));
        let keeper =
            SweeperThread::new(engine, &committer, &time, Some(discipline), Arc::default());
        Self { engine: Arc::clone(engine), time, committer, keeper }
    }

    async fn put(&self, keys: impl Iterator<Item = String>, seconds: u64) {
        let item = |key: String| Item {
            key: Key::new(&key).expect("a key"),
            mutation: Mutation::Put { value: "value".into(), ttl: Ttl::from_seconds(seconds).ok() },
            condition: None,
        };
        let batch = Arc::new(WriteBatch::new(keys.map(item).collect(), None).expect("a batch"));
        let outcome =
            self.committer.submit(Proposal { batch, headers: None }).await.expect("a write");
        assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
    }

    fn shows(&self, key: &str) -> bool {
        let key = Key::new(key).expect("a key");
        self.engine
            .get(&key, Projection::Header, self.time.now(), ReadTier::Disk)
            .expect("a read")
            .is_some()
    }

    fn keep(&mut self) {
        self.keeper.keep_house(Duration::ZERO).expect("the store is there");
    }

    /// Entries that can expire and are stored still.
    fn stored(&self) -> usize {
        self.engine
            .due(None, START.plus_seconds(1_000_000_000), usize::MAX)
            .expect("the index")
            .len()
    }
}

fn one(key: &str) -> impl Iterator<Item = String> {
    std::iter::once(key.to_owned())
}

/// They were deleted within a second of such a start. At the next, with the right clock, nothing expired for as long as the clock had been ahead.
#[tokio::test]
async fn a_clock_that_is_ahead_at_one_start_destroys_nothing() {
    let engine = Arc::new(MemoryEngine::default());
    House::open(&engine, &Machine::at(START)).put(one("session"), 600).await;

    let ahead = Machine::at(START.plus_seconds(24 * 3_600));
    let mut house = House::open(&engine, &ahead);
    house.put(one("short"), 1).await;
    ahead.pass(60);
    house.keep();
    assert!(!house.shows("session"), "by this clock it has expired");
    assert_eq!(house.stored(), 1, "what was written by this clock goes by it");

    let right = Machine::at(START.plus_seconds(120));
    let mut house = House::open(&engine, &right);
    assert!(house.shows("session"), "it has eight minutes left");
    house.put(one("short"), 5).await;
    right.pass(6);
    assert!(!house.shows("short"), "time does not stand still");
    right.pass(600);
    house.keep();
    assert_eq!((house.shows("session"), house.stored()), (false, 0), "and it ends at its time");
}

/// A hardware clock in local time is taken for UTC until the network is there.
#[tokio::test]
async fn a_clock_that_is_set_right_after_the_start_brings_back_what_it_had_hidden() {
    let engine = Arc::new(MemoryEngine::default());
    House::open(&engine, &Machine::at(START)).put(one("session"), 600).await;
    let machine = Machine::at(START.plus_seconds(2 * 3_600));
    let mut house = House::open(&engine, &machine);
    house.keep();
    assert!(!house.shows("session"));
    machine.pass(30);
    machine.set(-2 * HOUR);
    house.keep();
    assert!(house.shows("session"));
    house.put(one("short"), 5).await;
    machine.pass(6);
    assert!(!house.shows("short"));
}

#[tokio::test]
async fn a_store_that_was_off_for_a_day_removes_what_expired_after_an_hour() {
    let engine = Arc::new(MemoryEngine::default());
    House::open(&engine, &Machine::at(START)).put(one("session"), 600).await;
    let machine = Machine::at(START.plus_seconds(24 * 3_600));
    let mut house = House::open(&engine, &machine);
    machine.pass(HOUR);
    house.keep();
    assert_eq!(house.stored(), 0);
}

fn rocks(dir: &std::path::Path) -> Arc<RocksEngine> {
    let config = EmbeddedConfig {
        memory: MemoryPlan::from_mb(64),
        free_space_floor_bytes: 0,
        ..EmbeddedConfig::new(dir)
    };
    Arc::new(RocksEngine::open(&config).expect("a new store"))
}

/// A thousand went in a second, however many came.
#[tokio::test]
async fn expired_entries_go_faster_than_they_can_come() {
    const AT_ONCE: usize = 2_000;
    let dir = tempfile::TempDir::new().expect("a directory");
    let (engine, machine) = (rocks(dir.path()), Machine::at(START));
    let mut house = House::open(&engine, &machine);
    for round in 0..10 {
        house.put((0..AT_ONCE).map(|number| format!("{round}-{number}")), 1).await;
        machine.pass(2);
        house.keeper.reclaim().expect("the store is there").expect("a turn");
        assert_eq!(
            house.stored(),
            0,
            "one turn in round {round} removes what came since the turn before"
        );
    }
}

/// Each search for expired entries went through all that had been deleted before.
#[tokio::test]
async fn what_was_removed_is_not_gone_through_again() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let (engine, machine) = (rocks(dir.path()), Machine::at(START));
    let mut house = House::open(&engine, &machine);
    for round in 0..5 {
        house.put((0..2_000).map(|number| format!("{round}-{number}")), 1).await;
    }
    machine.pass(2);
    house.keep();
    assert_eq!(house.stored(), 0);
    let search = || {
        assert_eq!(
            engine.due(house.keeper.last.as_ref(), house.time.now(), 1_000).expect("the index"),
            []
        )
    };
    assert_eq!(deletes_skipped_by(search), 0);
}

/// Such pages kept an async worker for up to 100 ms each, and all other requests on it waited.
#[tokio::test]
async fn a_page_over_many_expired_entries_is_not_read_by_an_async_worker() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let (engine, machine) = (rocks(dir.path()), Machine::at(START));
    let mut house = House::open(&engine, &machine);
    house.put((0..2_000).map(|number| format!("a-{number}")), 1).await;
    house.put(one("b"), 1_000).await;
    machine.pass(2);
    let page = |house: &House<_>, range, tier| {
        engine.read_range(
            &RangeQuery { limit: 10, ..RangeQuery::of(range) },
            house.time.now(),
            tier,
        )
    };
    for state in ["expired", "removed"] {
        assert!(
            matches!(page(&house, KeyRange::all(), ReadTier::Memory), Err(EngineError::WouldBlock)),
            "{state}"
        );
        assert_eq!(
            page(&house, KeyRange::all(), ReadTier::Disk).expect("a page").value.entries.len(),
            1,
            "{state}"
        );
        assert_eq!(
            page(&house, KeyRange::prefix("b"), ReadTier::Memory)
                .expect("a page")
                .value
                .entries
                .len(),
            1,
            "{state}"
        );
        house.keep();
    }
    assert_eq!(house.stored(), 1);
}
