//! Tests transactions that arrive at the same time. The runtime has one thread, so all futures of a
//! `join!` are submitted before any of them starts.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use futures_util::FutureExt;
use kvstore_storage::{Budget, Store, SystemClock, TimeLimits};
use kvstore_structures::{Caller, TransactionValue, TransactionView, ViewError};
use kvstore_types::{
    Consistency, Entry, Item, Key, KeyRange, MediaType, Mutation, Projection, RangeQuery,
    WriteBatch,
};

use crate::{
    ReadRequirement, ResourceDemand, Service, ServiceLimits, TransactionSpec,
    scheduler::{Scheduler, transaction::SchedulingMode},
};

struct TransactionFixture {
    service: Service,
    transactions: Arc<Scheduler>,
}

fn key(name: &str) -> Key {
    Key::new(name).unwrap()
}

/// Appends `x` to a value, and returns the new length.
fn append(view: &mut TransactionView, name: &str) -> Result<usize, ViewError> {
    let old = view.get(&key(name), Projection::Full)?.unwrap_or_default();
    let bytes = [&old.bytes[..], b"x"].concat();
    let length = bytes.len();
    view.put(&key(name), TransactionValue { bytes: bytes.into(), ..old }).map(|()| length)
}

/// Queues a write of five bytes that bypasses the key locks, like one from another node.
fn overwrite(store: &Arc<dyn Store>, name: &str) {
    let mutation = Mutation::Put { value: "other".into(), ttl: None };
    let batch = WriteBatch::one(Item { key: key(name), mutation, condition: None }, None);
    let store = Arc::clone(store);
    let mut write = Box::pin(async move { store.write(Arc::new(batch)).await });
    if (&mut write).now_or_never().is_none() {
        tokio::spawn(write);
    }
}

impl TransactionFixture {
    fn new() -> Self {
        Self::on(kvstore_embedded::open_memory(Arc::new(SystemClock::default()), None).unwrap())
    }

    fn on(store: Arc<dyn Store>) -> Self {
        let service = Service::new(
            store,
            Budget::default(),
            ServiceLimits { time: TimeLimits::LONG, ..ServiceLimits::default() },
        );
        Self { transactions: Arc::clone(&service.scheduler), service }
    }

    /// Runs a transaction that declares the key `name`.
    async fn run<T: Send + 'static>(
        &self,
        name: &str,
        may_block: bool,
        body: impl FnMut(&mut TransactionView) -> Result<T, ViewError> + Send + 'static,
    ) -> Option<Result<T, ViewError>> {
        let caller = Caller::unrestricted();
        let session = self.service.enter(caller, ResourceDemand::Control).unwrap();
        let spec = TransactionSpec {
            may_block,
            retries: 3,
            ..TransactionSpec::new(Arc::clone(caller), [key(name)])
        };
        session.transact(spec, body).await.unwrap()
    }

    async fn append(&self, name: &'static str) -> usize {
        self.run(name, false, move |view| append(view, name)).await.unwrap().unwrap()
    }

    async fn entry(&self, name: &str) -> Option<Entry> {
        self.service
            .store
            .read(&key(name), Projection::Full, Consistency::Linearizable)
            .await
            .unwrap()
    }
}

#[tokio::test]
async fn unrelated_transactions_share_a_commit_but_not_a_failure() {
    let fixture = TransactionFixture::new();
    let failing =
        |view: &mut TransactionView| append(view, "b").and(Err::<(), _>(ViewError::TooManyKeys));
    let (a, b, c) =
        tokio::join!(fixture.append("a"), fixture.run("b", false, failing), fixture.append("c"));
    assert!(matches!((a, b, c), (1, Some(Err(ViewError::TooManyKeys)), 1)));
    let committed = fixture.service.applied_revision();
    for name in ["a", "c"] {
        assert_eq!(fixture.entry(name).await.unwrap().header.revision, committed, "{name}");
    }
    assert_eq!(fixture.entry("b").await, None);
}

#[tokio::test]
async fn key_that_keeps_conflicting_costs_other_transactions_only_one_retry() {
    let fixture = TransactionFixture::new();
    let store = Arc::clone(&fixture.service.store);
    let conflicting = move |view: &mut TransactionView| {
        overwrite(&store, "hot");
        append(view, "hot")
    };
    let runs = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&runs);
    let quiet = move |view: &mut TransactionView| {
        counted.fetch_add(1, Ordering::Relaxed);
        append(view, "quiet")
    };
    let (hot, quiet) =
        tokio::join!(fixture.run("hot", false, conflicting), fixture.run("quiet", false, quiet));
    assert!(matches!((hot, quiet), (None, Some(Ok(1)))));
    assert_eq!(runs.load(Ordering::Relaxed), 2);
    assert_eq!((fixture.append("quiet").await, fixture.append("hot").await), (2, 6));
}

#[tokio::test]
async fn read_of_a_pending_write_waits_for_its_commit() {
    let fixture = TransactionFixture::new();
    let read = |view: &mut TransactionView| {
        Ok(view.get(&key("a"), Projection::Full)?.map(|value| value.bytes.len()))
    };
    let mut store = Some(Arc::clone(&fixture.service.store));
    let conflicts_once = move |view: &mut TransactionView| {
        store.take().inspect(|store| overwrite(store, "a"));
        append(view, "a")
    };
    // The first transaction holds the lock, so the other three run as the next group.
    let (_, before, written, after) = tokio::join!(
        fixture.append("a"),
        fixture.run("a", false, read),
        fixture.run("a", false, conflicts_once),
        fixture.run("a", false, read),
    );
    assert!(matches!((&before, written), (Some(Ok(Some(1))), Some(Ok(6)))), "{before:?}");
    assert!(matches!(after, Some(Ok(Some(6)))), "the write of two bytes was never committed");
}

#[tokio::test]
async fn transaction_that_may_block_moves_to_a_thread_only_if_it_has_to() {
    let fixture = TransactionFixture::new();
    let short = |view: &mut TransactionView| append(view, "a").map(|_| view.is_on_thread());
    assert!(matches!(fixture.run("a", true, short).await, Some(Ok(false))));
    // Ignoring the error must not let the first attempt commit.
    let undeclared = |view: &mut TransactionView| {
        Ok((append(view, "a")?, view.require_thread().ok(), view.is_on_thread()))
    };
    assert!(matches!(fixture.run("a", true, undeclared).await, Some(Ok((2, Some(()), true)))));
    let slow = |view: &mut TransactionView| {
        let length = append(view, "a")?;
        let Some(limit) = view.time_limit() else { return Ok((length, view.is_on_thread())) };
        while std::time::Instant::now() < limit {}
        Err(ViewError::TooManyKeys)
    };
    assert!(matches!(fixture.run("a", true, slow).await, Some(Ok((3, true)))));
}

#[tokio::test]
async fn listing_of_a_pending_write_waits_for_its_commit() {
    let fixture = TransactionFixture::new();
    let write_b = |view: &mut TransactionView| append(view, "b");
    let list = |view: &mut TransactionView| {
        view.get(&key("a"), Projection::Header)?;
        let mut keys = 0;
        view.list(&RangeQuery::of(KeyRange::all()), |_, _| keys += 1).map(|_| keys)
    };
    // The first transaction holds the lock, so the other two run in the same groups.
    let (_, _, listed) =
        tokio::join!(fixture.append("a"), fixture.run("a", true, write_b), async {
            (fixture.run("a", true, list).await, fixture.service.applied_revision())
        });
    let committed = fixture.entry("a").await.unwrap().header.revision.next();
    assert!(matches!(listed, (Some(Ok(2)), revision) if revision == committed), "{listed:?}");
}

#[tokio::test]
async fn locked_key_delays_only_its_own_transactions_until_it_is_released() {
    let fixture = TransactionFixture::new();
    let lock = || fixture.transactions.lock_keys([key("a")].into_iter());
    let guard = lock().await.unwrap();
    assert!(lock().now_or_never().is_none(), "this request is abandoned while it waits");
    let (length, ()) = tokio::join!(fixture.append("a"), async {
        assert_eq!(fixture.append("b").await, 1);
        assert_eq!(fixture.entry("a").await, None);
        drop(guard);
    });
    assert_eq!(length, 1);
}

#[tokio::test]
async fn snapshot_begins_only_when_its_thread_is_free() {
    let directory = tempfile::tempdir().unwrap();
    let config = kvstore_embedded::EmbeddedConfig::new(directory.path());
    let store = kvstore_embedded::open_embedded(&config, Arc::new(SystemClock::default())).unwrap();
    let fixture = TransactionFixture::on(store);
    let pool = &fixture.service.scheduler.state.threads.part_reads;
    let mut threads = Vec::new();
    while let Ok(thread) = pool.acquire(tokio::time::Instant::now()).await {
        threads.push(thread);
    }
    let exists =
        |view: &mut TransactionView| view.get(&key("a"), Projection::Full).unwrap().is_some();
    let read = fixture.service.read_snapshot(
        Arc::clone(Caller::unrestricted()),
        vec![key("a")],
        0,
        exists,
    );
    let write = async {
        fixture.append("a").await;
        drop(threads);
    };
    let (found, ()) = tokio::join!(biased; read, write);
    assert!(found.unwrap());
}

#[tokio::test]
async fn only_values_that_are_parsed_keep_transactions_from_sharing_a_commit() {
    for (need, bytes, is_shared) in [
        (ReadRequirement::Value, 4 << 10, true),
        (ReadRequirement::Value, 40 << 10, false),
        (ReadRequirement::Bytes, 40 << 10, true),
        (ReadRequirement::Bytes, 600 << 10, false),
    ] {
        let fixture = TransactionFixture::new();
        let rewrite = |name| {
            let keys = [(key(name), need)].into_iter().collect();
            let spec = TransactionSpec {
                keys,
                ..TransactionSpec::new(Arc::clone(Caller::unrestricted()), [])
            };
            let value = TransactionValue { bytes: vec![0; bytes].into(), ..Default::default() };
            fixture
                .transactions
                .run(spec, SchedulingMode::Quick, move |view| view.put(&key(name), value.clone()))
        };
        for _ in 0..2 {
            assert!(matches!(
                tokio::join!(rewrite("a"), rewrite("b")),
                (Ok(Some(Ok(()))), Ok(Some(Ok(()))))
            ));
        }
        let (a, b) = (fixture.entry("a").await.unwrap(), fixture.entry("b").await.unwrap());
        assert_eq!(a.header.revision == b.header.revision, is_shared, "{need:?}, {bytes}");
    }
}

/// Each step stores `{`, which shows whether the commit has validated it.
#[tokio::test]
async fn json_skips_validation_only_if_it_was_edited_from_a_valid_document() {
    fn put(view: &mut TransactionView) -> Result<(), ViewError> {
        let (bytes, media_type) = (b"{".to_vec().into(), Some(MediaType::json()));
        view.put(&key("a"), TransactionValue { bytes, media_type, ttl: None })
    }
    fn edit(view: &mut TransactionView) -> Result<(), ViewError> {
        view.put_edited_json(&key("a"), b"{".to_vec().into(), None)
    }
    type Steps = fn(&mut TransactionView) -> Result<(), ViewError>;
    let cases: [(Steps, bool); 6] = [
        (put, false),
        (edit, true),
        (|view| edit(view).and(view.set_ttl(&key("a"), None)).and(edit(view)), true),
        (|view| put(view).and(edit(view)).and(edit(view)), false),
        (|view| edit(view).and(put(view)), false),
        (
            |view| {
                put(view)?;
                let replace = |view: &mut TransactionView| view.delete(&key("a")).and(edit(view));
                view.atomically(|view| replace(view).and(Err::<(), _>(ViewError::WrongType)))
                    .or(Ok(()))
            },
            false,
        ),
    ];
    for (index, (steps, is_trusted)) in cases.into_iter().enumerate() {
        let fixture = TransactionFixture::new();
        fixture.run("a", false, steps).await.unwrap().unwrap();
        assert_eq!(fixture.entry("a").await.unwrap().media_type.is_some(), is_trusted, "{index}");
    }
}

/// The record of a long name is one more item in the commit.
#[tokio::test(flavor = "multi_thread")]
async fn long_name_at_the_limit_on_keys_is_stored_or_rejected() {
    use kvstore_types::{limits::TRANSACTION_KEYS_MAX, redis_names};

    let name = "n".repeat(1_000);
    let shortened = redis_names::stored_key(0, name.as_bytes()).unwrap().into_owned();
    for is_name_first in [true, false] {
        let fixture = TransactionFixture::new();
        let long_name =
            kvstore_structures::LongName::new(&key(&shortened), name.as_bytes()).unwrap();
        let written = shortened.clone();

        let result = fixture.run(&shortened, true, move |view| {
            view.require_thread()?;
            if is_name_first {
                view.keep_name(long_name.clone())?;
            }
            for number in 1..TRANSACTION_KEYS_MAX {
                let other = key(&number.to_string());
                view.insert(&other, None);
                view.get(&other, Projection::Header)?;
            }
            view.keep_name(long_name.clone())?;
            append(view, &written)
        });

        let is_acknowledged = result.await.unwrap().is_ok();
        assert_eq!(fixture.entry(&shortened).await.is_some(), is_acknowledged);
    }
}
