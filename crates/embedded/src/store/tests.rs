//! Tests what callers observe while a write is stuck in the engine, as on a stalled disk.

use kvstore_storage::{ManualClock, StoreState};
use kvstore_types::{Header, Item, Mutation, Timestamp};
use tokio::sync::{Mutex, Semaphore};

use super::*;
use crate::{
    commit::progress::StallDetector,
    limits::WRITE_STALL_SECONDS,
    store::slow_test_engine::{SlowDisk, wait_for_group_start},
};

/// A store whose disk can be stalled.
struct StalledStore {
    store: Arc<EmbeddedStore<SlowDisk>>,
    disk: Arc<Mutex<()>>,
    started: Arc<Semaphore>,
}

impl StalledStore {
    fn new() -> Self {
        let engine = SlowDisk::default();
        let (disk, started) = (engine.disk(), engine.started());
        let clock = Arc::new(ManualClock::at(Timestamp::from_micros(1_795_000_000_000_000)));
        Self { store: EmbeddedStore::start(engine, clock, None).expect("threads"), disk, started }
    }

    /// Starts a write and returns once it has reached the engine.
    async fn start_write(
        &self,
        batch: &Arc<WriteBatch>,
    ) -> tokio::task::JoinHandle<Result<Outcome, StoreError>> {
        let (store, batch) = (Arc::clone(&self.store), Arc::clone(batch));
        let write = tokio::spawn(async move { store.write(batch).await });
        wait_for_group_start(&self.started).await;
        write
    }

    /// Simulates the watchdog's checks until the stall threshold has passed.
    fn run_watchdog(&self) {
        let mut detector = StallDetector::default();
        (0..=WRITE_STALL_SECONDS)
            .for_each(|_| detector.check(self.store.writer.committer.progress()));
    }
}

fn key() -> Key {
    Key::new("a").expect("a key")
}

fn put() -> Arc<WriteBatch> {
    let mutation = Mutation::Put { value: vec![7; 100_000].into(), ttl: None };
    Arc::new(WriteBatch::one(Item { key: key(), mutation, condition: None }, None))
}

/// A wrong clock can make a collection, such as a list, appear to have expired. The garbage
/// collector must not delete its contents.
#[tokio::test]
async fn expired_entries_are_retained_while_the_clock_is_on_probation() {
    let last_write = Timestamp::from_micros(1_795_000_000_000_000);
    for (downtime_seconds, is_retained) in [(60, false), (86_400, true)] {
        let engine = crate::engine::reference_model::MemoryEngine::default();
        let mutation =
            Mutation::Put { value: "a".into(), ttl: kvstore_types::Ttl::from_seconds(1).ok() };
        let batch = Arc::new(WriteBatch::one(Item { key: key(), mutation, condition: None }, None));
        engine.apply(&[crate::PreparedWrite::new(batch, None)], last_write).expect("a write");
        let clock = Arc::new(ManualClock::at(last_write.plus_seconds(downtime_seconds)));
        let store: Arc<dyn Store> = EmbeddedStore::start(engine, clock, None).expect("threads");
        assert!(store.may_collect_garbage(), "deleted collections should always be collected");
        let entry = store.read_retained(&[key()]).await.expect("a read").value.remove(0);
        assert_eq!(entry.is_some(), is_retained, "after {downtime_seconds} seconds");
    }
}

/// A successor that never comes must not keep other writes waiting.
#[tokio::test]
async fn batch_with_a_successor_gets_a_hold_that_expires() {
    let StalledStore { store, .. } = StalledStore::new();
    let busy = Arc::new(WriteBatch::clone(&put()).with_successor(None));
    store.write(Arc::clone(&busy)).await.expect("a write");
    let _hold = busy.take_hold().expect("a hold");
    let plain = put();
    store.write(Arc::clone(&plain)).await.expect("a write");
    assert!(plain.take_hold().is_none());
}

/// The node must not report that it is ready while all writes hang.
#[tokio::test]
async fn stalled_write_is_reported_and_store_recovers_when_it_finishes() {
    let harness = StalledStore::new();
    let disk = harness.disk.lock().await;
    let stuck = harness.start_write(&put()).await;
    assert_eq!(harness.store.status().state, StoreState::Ready, "the write has only just started");
    harness.run_watchdog();
    let status = harness.store.status();
    assert_eq!(status.state, StoreState::Stalled);
    assert!(
        status.problem.is_some_and(|problem| problem.contains("disk")),
        "the problem should mention the disk"
    );
    let rejected =
        harness.store.write(put()).await.expect_err("new writes should be rejected during a stall");
    assert!(rejected.is_not_applied() && rejected.is_retryable(), "{rejected}");
    harness.store.probe().await.expect("reads should still work");
    assert!(
        harness
            .store
            .read(&key(), Projection::Full, Consistency::Linearizable)
            .await
            .expect("reads should still work")
            .is_none()
    );
    drop(disk);
    timeout(Duration::from_secs(60), stuck)
        .await
        .expect("the write should finish")
        .expect("no panic")
        .expect("the write should be applied");
    // The response arrives slightly before the committer marks the job as finished.
    let recovery = async {
        while harness.store.status().state != StoreState::Ready {
            kvstore_testkit::pause().await;
        }
    };
    timeout(Duration::from_secs(60), recovery).await.expect("the store should recover");
    harness.store.write(put()).await.expect("writes should be accepted again");
}

#[tokio::test]
async fn stalled_write_does_not_block_shutdown() {
    let harness = StalledStore::new();
    let disk = harness.disk.lock().await;
    let stuck = harness.start_write(&put()).await;
    harness.run_watchdog();
    let stopped = timeout(Duration::from_secs(60), harness.store.shutdown())
        .await
        .expect("shutdown should finish");
    assert!(matches!(stopped, Err(StoreError::Unknown(_))), "{stopped:?}");
    stuck.abort();
    drop(harness.store);
    drop(disk);
}

/// Canceled writes must not keep their bodies in the queue during a disk stall.
#[tokio::test]
async fn canceled_write_is_freed_during_a_disk_stall() {
    let harness = StalledStore::new();
    let disk = harness.disk.lock().await;
    let stuck = harness.start_write(&put()).await;
    let batch = put();
    let mut waiting = Box::pin(harness.store.write(Arc::clone(&batch)));
    assert!(futures_util::poll!(&mut waiting).is_pending());
    assert!(Arc::strong_count(&batch) > 1, "the batch should be queued");
    drop(waiting);
    assert_eq!(Arc::strong_count(&batch), 1, "the queue should release a canceled batch");
    drop(disk);
    let header: Header = match timeout(Duration::from_secs(60), stuck)
        .await
        .expect("the write should finish")
        .expect("no panic")
        .expect("applied")
    {
        Outcome::Applied(applied) => {
            applied.items.first().and_then(|item| item.header).expect("a header")
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(header.version, 1, "the canceled write should not be applied");
}

fn batch(name: &str, items: usize, bytes: usize, requests: usize) -> Arc<WriteBatch> {
    let mutation = Mutation::Put { value: vec![7; bytes].into(), ttl: None };
    let item = |number| Item {
        key: Key::new(&format!("{name}/{number}")).expect("a key"),
        mutation: mutation.clone(),
        condition: None,
    };
    let batch = WriteBatch::new((0..items).map(item).collect(), None).expect("a batch");
    Arc::new(batch.with_request_count(requests))
}

/// A node that regains its leadership must not wait for the backlog of its previous term.
#[tokio::test]
async fn waiting_bulk_writes_end_when_the_committer_closes() {
    for (items, bytes) in [(1, 4_000_000), (10_000, 100)] {
        let harness = StalledStore::new();
        let disk = harness.disk.lock().await;
        let first = harness.start_write(&batch("first", items, bytes, 1)).await;
        let mut waiting = harness.store.write(batch("waiting", items, bytes, 1));
        assert!(futures_util::poll!(&mut waiting).is_pending());

        harness.store.writer.committer.close();
        let error = waiting.await.expect_err("a rejection");
        assert_eq!(error.rejection_reason(), Some(RejectionReason::ShuttingDown));

        drop(disk);
        first.await.expect("no panic").expect("applied");
    }
}

#[tokio::test]
async fn smaller_write_waits_for_only_one_large_batch() {
    // The last of the smaller writes combines 16 small requests.
    let smaller =
        [(1, 10, 1), (1, 100_000, 1), (1, 600_000, 1), (1, 1_500_000, 1), (16, 20_000, 16)];
    for (items, bytes) in [(1, 4_000_000), (16, 200_000), (10_000, 100)] {
        for (small_items, small_bytes, requests) in smaller {
            let harness = StalledStore::new();
            let disk = harness.disk.lock().await;
            let first = harness.start_write(&batch("first", items, bytes, 1)).await;
            let batches = ["a", "b", "c"].map(|name| batch(name, items, bytes, 1));
            let small = batch("small", small_items, small_bytes, requests);
            let writes = batches.into_iter().chain([small]).map(|it| harness.store.write(it));
            let mut writes = futures_util::future::join_all(writes);
            assert!(futures_util::poll!(&mut writes).is_pending());
            drop(disk);
            let revision = |outcome| match outcome {
                Ok(Outcome::Applied(applied)) => applied.revision.0,
                other => panic!("{other:?}"),
            };
            let outcomes = writes.await;
            let first = revision(first.await.expect("no panic"));
            let order = outcomes.into_iter().map(|outcome| revision(outcome) - first);
            assert_eq!(Vec::from_iter(order), [2, 3, 4, 1], "{items} × {bytes} bytes");
        }
    }
}
