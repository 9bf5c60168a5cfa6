//! What callers see while an engine does not return from a write, as over a disk that stands still.

use kvstore_storage::{ManualClock, StoreState};
use kvstore_types::{Header, Item, Mutation, Timestamp};
use tokio::sync::{Mutex, Semaphore};

use super::*;
use crate::{
    commit::progress::Stalls,
    limits::WRITE_STALL_SECONDS,
    slow_disk::{SlowDisk, has_begun},
};

/// A store whose disk stands still.
struct StalledStore {
    store: Arc<Embedded<SlowDisk>>,
    disk: Arc<Mutex<()>>,
    begun: Arc<Semaphore>,
}

impl StalledStore {
    fn new() -> Self {
        let engine = SlowDisk::default();
        let (disk, begun) = (engine.disk(), engine.begun());
        let clock = Arc::new(ManualClock::at(Timestamp::from_micros(1_795_000_000_000_000)));
        Self { store: Embedded::start(engine, clock, None).expect("threads"), disk, begun }
    }

    /// Begins a write, and returns once the engine has it.
    async fn begin(
        &self,
        batch: &Arc<WriteBatch>,
    ) -> tokio::task::JoinHandle<Result<Outcome, StoreError>> {
        let (store, batch) = (Arc::clone(&self.store), Arc::clone(batch));
        let write = tokio::spawn(async move { store.write(batch).await });
        has_begun(&self.begun).await;
        write
    }

    /// What the watchdog does in the time after which a write should have ended.
    fn watch(&self) {
        let mut stalls = Stalls::default();
        (0..=WRITE_STALL_SECONDS).for_each(|_| stalls.look(self.store.writer.committer.progress()));
    }
}

fn key() -> Key {
    Key::new("a").expect("a key")
}

fn put() -> Arc<WriteBatch> {
    let mutation = Mutation::Put { value: vec![7; 100_000].into(), ttl: None };
    Arc::new(WriteBatch::one(Item { key: key(), mutation, condition: None }, None))
}

/// All writes hung for ever, and the node said that it was ready.
#[tokio::test]
async fn a_write_that_does_not_end_is_told_and_the_store_heals_with_it() {
    let bed = StalledStore::new();
    let disk = bed.disk.lock().await;
    let stuck = bed.begin(&put()).await;
    assert_eq!(bed.store.status().state, StoreState::Ready, "it has just begun");
    bed.watch();
    let status = bed.store.status();
    assert_eq!(status.state, StoreState::Stalled);
    assert!(status.problem.is_some_and(|problem| problem.contains("disk")), "it says what to do");
    let refused = bed.store.write(put()).await.expect_err("others would wait as well");
    assert!(refused.is_not_applied() && refused.is_retryable(), "{refused}");
    bed.store.probe().await.expect("reads go on");
    assert!(
        bed.store
            .read(&key(), Projection::Full, Consistency::Linearizable)
            .await
            .expect("reads go on")
            .is_none()
    );
    drop(disk);
    timeout(Duration::from_secs(60), stuck)
        .await
        .expect("it ends")
        .expect("no panic")
        .expect("it was applied");
    // The answer is there a moment before the committer has put it behind itself.
    let heals = async {
        while bed.store.status().state != StoreState::Ready {
            kvstore_testkit::pause().await;
        }
    };
    timeout(Duration::from_secs(60), heals).await.expect("it heals");
    bed.store.write(put()).await.expect("writes are taken again");
}

#[tokio::test]
async fn a_write_that_does_not_end_does_not_keep_a_stop_from_ending() {
    let bed = StalledStore::new();
    let disk = bed.disk.lock().await;
    let stuck = bed.begin(&put()).await;
    bed.watch();
    let stopped =
        timeout(Duration::from_secs(60), bed.store.shutdown()).await.expect("the stop ends");
    assert!(matches!(stopped, Err(StoreError::Unknown(_))), "{stopped:?}");
    stuck.abort();
    drop(bed.store);
    drop(disk);
}

/// While a disk stood still, writes that had been given up stayed queued with their bodies.
#[tokio::test]
async fn a_write_that_is_given_up_is_freed_while_the_disk_stands_still() {
    let bed = StalledStore::new();
    let disk = bed.disk.lock().await;
    let stuck = bed.begin(&put()).await;
    let batch = put();
    let mut waiting = Box::pin(bed.store.write(Arc::clone(&batch)));
    assert!(futures_util::poll!(&mut waiting).is_pending());
    assert!(Arc::strong_count(&batch) > 1, "it is queued");
    drop(waiting);
    assert_eq!(Arc::strong_count(&batch), 1, "nobody waits for it, and the queue still holds it");
    drop(disk);
    let header: Header = match timeout(Duration::from_secs(60), stuck)
        .await
        .expect("it ends")
        .expect("no panic")
        .expect("applied")
    {
        Outcome::Applied(applied) => {
            applied.items.first().and_then(|item| item.header).expect("a header")
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(header.version, 1, "what was given up is not applied");
}
