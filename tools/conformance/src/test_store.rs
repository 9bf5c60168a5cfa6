//! A store and its fixture, with short helper methods for writing cases.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use kvstore_types::{
    Applied, Condition, Consistency, Entry, FailedCondition, Header, IdempotencyKey, Item, Key,
    KeyRange, Mutation, Outcome, Page, Projection, RangeQuery, Revision, Timestamp, Ttl,
    WriteBatch,
};
use tokio::task::JoinHandle;

use super::{CaseError, Fixture};
use kvstore_storage::{Checkpoint, Clock, Store};

/// A store under test.
#[derive(Clone)]
pub(super) struct TestStore {
    fixture: Arc<dyn Fixture>,
    pub(super) store: Arc<dyn Store>,
}

impl TestStore {
    pub(super) async fn on(fixture: Arc<dyn Fixture>) -> Result<Self, CaseError> {
        let store = fixture.store().await?;
        Ok(Self { fixture, store })
    }

    /// Shuts the store down and reopens the same data. Skips the case if the backend is not
    /// persistent.
    pub(super) async fn reopen(self) -> Result<Self, CaseError> {
        self.reopen_if_persistent()
            .await?
            .ok_or(CaseError::Skipped("the backend is not persistent"))
    }

    /// Like [`Self::reopen`], but returns `None` instead of skipping the case if the backend is not
    /// persistent.
    pub(super) async fn reopen_if_persistent(self) -> Result<Option<Self>, CaseError> {
        let Self { fixture, store } = self;
        // Drop the old handle first, because a backend locks its data.
        drop(store);
        Ok(fixture.reopen().await?.map(|store| Self { fixture, store }))
    }

    /// Opens the same data after a simulated crash.
    pub(super) async fn crash(&self) -> Result<Self, CaseError> {
        let store = self
            .fixture
            .crash()
            .await?
            .ok_or(CaseError::Skipped("the fixture cannot crash its store"))?;
        Ok(Self { fixture: Arc::clone(&self.fixture), store })
    }

    /// Opens a second node on the same data.
    pub(super) async fn second_node(&self) -> Result<Self, CaseError> {
        let store = self
            .fixture
            .second_node()
            .await?
            .ok_or(CaseError::Skipped("a second node cannot share the data"))?;
        Ok(Self { fixture: Arc::clone(&self.fixture), store })
    }

    /// Returns the result for a case that depends on snapshots. If multi-key reads do not use a
    /// single snapshot, the case counts as passed with a weaker guarantee.
    pub(super) fn snapshot_verdict(&self) -> Result<(), CaseError> {
        if self.store.capabilities().common_snapshot {
            return Ok(());
        }
        Err(CaseError::WeakerGuarantee("a batch may be partly visible while it is being committed"))
    }

    /// Returns whether multi-key reads use a single snapshot.
    pub(super) fn has_common_snapshot(&self) -> bool {
        self.store.capabilities().common_snapshot
    }

    /// Returns whether revisions and timestamps are ordered across the entire store.
    pub(super) fn has_store_wide_order(&self) -> bool {
        self.store.capabilities().store_wide_order
    }

    /// Opens a store from a checkpoint.
    pub(super) async fn open_checkpoint(&self, checkpoint: Checkpoint) -> Result<Self, CaseError> {
        let store = self
            .fixture
            .open_checkpoint(checkpoint)
            .await?
            .ok_or(CaseError::Skipped("the fixture cannot open a checkpoint"))?;
        Ok(Self { fixture: Arc::clone(&self.fixture), store })
    }

    pub(super) fn now(&self) -> Timestamp {
        self.fixture.clock().now()
    }

    pub(super) fn set_clock(&self, time: Timestamp) {
        self.fixture.clock().set(time);
    }

    pub(super) fn advance(&self, seconds: u64) {
        self.fixture.clock().advance(Duration::from_secs(seconds));
    }

    pub(super) fn rewind_clock(&self, seconds: i64) {
        self.set_clock(Timestamp::from_micros(self.now().as_micros() - seconds * 1_000_000));
    }

    pub(super) async fn write(&self, items: Vec<Item>) -> Result<Outcome, CaseError> {
        self.write_batch(batch(items, None)?).await
    }

    pub(super) async fn write_with_idempotency_key(
        &self,
        items: Vec<Item>,
        idempotency: &str,
    ) -> Result<Outcome, CaseError> {
        self.write_batch(batch(items, Some(idempotency))?).await
    }

    pub(super) async fn write_batch(&self, batch: Arc<WriteBatch>) -> Result<Outcome, CaseError> {
        Ok(self.store.write(batch).await?)
    }

    /// Writes items, and fails the case unless they are applied.
    pub(super) async fn apply(&self, items: Vec<Item>) -> Result<Applied, CaseError> {
        applied(self.write(items).await?)
    }

    pub(super) async fn put(
        &self,
        key: &str,
        value: impl Into<Vec<u8>>,
    ) -> Result<Header, CaseError> {
        let applied = self.apply(vec![put(key, value)]).await?;
        applied
            .items
            .first()
            .and_then(|item| item.header)
            .ok_or_else(|| CaseError::Failed(format!("a put of {key:?} returned no header")))
    }

    pub(super) async fn delete(&self, key: &str) -> Result<Outcome, CaseError> {
        self.write(vec![delete(key)]).await
    }

    pub(super) async fn get(&self, key: &str) -> Result<Option<Entry>, CaseError> {
        yield_to_writers().await;
        let key = key_of(key)?;
        Ok(self.store.read(&key, Projection::Full, Consistency::Linearizable).await?)
    }

    pub(super) async fn value(&self, key: &str) -> Result<Option<Vec<u8>>, CaseError> {
        Ok(self.get(key).await?.and_then(|entry| entry.value).map(|value| value.to_vec()))
    }

    pub(super) async fn header(&self, key: &str) -> Result<Option<Header>, CaseError> {
        Ok(self.get(key).await?.map(|entry| entry.header))
    }

    pub(super) async fn get_many(&self, keys: &[&str]) -> Result<Vec<Option<Entry>>, CaseError> {
        yield_to_writers().await;
        let keys = keys.iter().map(|key| key_of(key)).collect::<Result<Vec<_>, _>>()?;
        Ok(self.store.read_many(&keys, Consistency::Linearizable).await?.value)
    }

    pub(super) async fn read_range(&self, scan: &RangeQuery) -> Result<Page, CaseError> {
        yield_to_writers().await;
        Ok(self.store.read_range(scan, Consistency::Linearizable).await?.value)
    }

    /// Reads all pages of a range. Fails the case if the cursor does not advance.
    pub(super) async fn pages(&self, mut scan: RangeQuery) -> Result<Vec<Page>, CaseError> {
        let mut pages = Vec::new();
        loop {
            let page = self.read_range(&scan).await?;
            let next = page.next.clone();
            pages.push(page);
            let Some(next) = next else { return Ok(pages) };
            let moved = scan
                .after
                .as_ref()
                .is_none_or(|last| if scan.reverse { next < *last } else { next > *last });
            if !moved {
                return Err(CaseError::Failed(format!(
                    "the cursor went from {:?} to {next:?}, reverse: {}",
                    scan.after, scan.reverse
                )));
            }
            scan.after = Some(next);
        }
    }

    /// Returns all entries of a scan, across all pages.
    pub(super) async fn entries(&self, scan: RangeQuery) -> Result<Vec<Entry>, CaseError> {
        Ok(self.pages(scan).await?.into_iter().flat_map(|page| page.entries).collect())
    }

    /// Returns all entries of the store in key order.
    pub(super) async fn contents(&self) -> Result<Vec<Entry>, CaseError> {
        self.entries(RangeQuery::of(KeyRange::all())).await
    }

    /// Starts a background writer that runs round after round while a case reads.
    pub(super) fn keep_writing<W>(&self, write: fn(Self, u64) -> W) -> BackgroundWriter
    where
        W: Future<Output = Result<(), CaseError>> + Send + 'static,
    {
        let (rounds, is_stopped) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let writer = tokio::spawn({
            let (harness, rounds, is_stopped) =
                (self.clone(), Arc::clone(&rounds), Arc::clone(&is_stopped));
            async move {
                while !is_stopped.load(Ordering::SeqCst) {
                    write(harness.clone(), rounds.fetch_add(1, Ordering::SeqCst)).await?;
                }
                Ok(())
            }
        });
        BackgroundWriter { writer: Some(writer), rounds, is_stopped, checks: 0 }
    }

    /// Runs `tasks` numbered tasks concurrently, and returns their results in order.
    pub(super) async fn race<T, F, R>(&self, tasks: usize, run: F) -> Result<Vec<T>, CaseError>
    where
        T: Send + 'static,
        F: Fn(Self, usize) -> R,
        R: Future<Output = Result<T, CaseError>> + Send + 'static,
    {
        let running: Vec<_> =
            (0..tasks).map(|number| tokio::spawn(run(self.clone(), number))).collect();
        let mut results = Vec::with_capacity(tasks);
        for task in running {
            results.push(joined(task).await?);
        }
        Ok(results)
    }
}

/// Yields to the runtime. A read may complete without waiting, so a loop of reads could otherwise
/// starve the writers.
async fn yield_to_writers() {
    tokio::task::yield_now().await;
}

/// A background writer that runs until it is stopped or dropped.
pub(super) struct BackgroundWriter {
    writer: Option<JoinHandle<Result<(), CaseError>>>,
    rounds: Arc<AtomicU64>,
    is_stopped: Arc<AtomicBool>,
    checks: u64,
}

impl BackgroundWriter {
    /// Returns the number of the next check. Returns `None` if the writer has failed, or once there
    /// have been enough checks and write rounds for a meaningful test.
    pub(super) fn next_check(&mut self) -> Option<u64> {
        const MIN_COUNT: u64 = 200;
        let enough = self.checks >= MIN_COUNT && self.rounds.load(Ordering::SeqCst) >= MIN_COUNT;
        let is_writing = self.writer.as_ref().is_some_and(|writer| !writer.is_finished());
        self.checks += 1;
        (is_writing && !enough).then_some(self.checks)
    }

    pub(super) async fn stop(mut self) -> Result<(), CaseError> {
        self.is_stopped.store(true, Ordering::SeqCst);
        match self.writer.take() {
            Some(writer) => joined(writer).await,
            None => Ok(()),
        }
    }
}

impl Drop for BackgroundWriter {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::SeqCst);
    }
}

pub(super) async fn joined<T>(task: JoinHandle<Result<T, CaseError>>) -> Result<T, CaseError> {
    task.await.map_err(|error| CaseError::Failed(format!("a task of the case failed: {error}")))?
}

pub(super) fn key_of(text: &str) -> Result<Key, CaseError> {
    Ok(Key::new(text)?)
}

#[expect(clippy::expect_used, reason = "an invalid key in a case is a bug in the suite")]
fn expect_key(text: &str) -> Key {
    Key::new(text).expect("cases should use valid keys")
}

pub(super) fn put(key: &str, value: impl Into<Vec<u8>>) -> Item {
    Item {
        key: expect_key(key),
        mutation: Mutation::Put { value: value.into().into(), ttl: None },
        condition: None,
    }
}

pub(super) fn put_ttl(key: &str, value: impl Into<Vec<u8>>, seconds: u64) -> Item {
    let ttl = Ttl::from_seconds(seconds).ok();
    Item {
        key: expect_key(key),
        mutation: Mutation::Put { value: value.into().into(), ttl },
        condition: None,
    }
}

pub(super) fn delete(key: &str) -> Item {
    Item { key: expect_key(key), mutation: Mutation::Delete, condition: None }
}

pub(super) fn when(condition: Condition, item: Item) -> Item {
    Item { condition: Some(condition), ..item }
}

pub(super) fn if_revision(revision: Revision, item: Item) -> Item {
    when(Condition::Revision(revision), item)
}

pub(super) fn if_absent(item: Item) -> Item {
    when(Condition::Absent, item)
}

pub(super) fn if_present(item: Item) -> Item {
    when(Condition::Present, item)
}

pub(super) fn batch(
    items: Vec<Item>,
    idempotency: Option<&str>,
) -> Result<Arc<WriteBatch>, CaseError> {
    let idempotency = idempotency.map(IdempotencyKey::new).transpose()?;
    Ok(Arc::new(WriteBatch::new(items, idempotency)?))
}

pub(super) fn applied(outcome: Outcome) -> Result<Applied, CaseError> {
    match outcome {
        Outcome::Applied(applied) => Ok(applied),
        other => {
            Err(CaseError::Failed(format!("expected the batch to be applied, found {other:?}")))
        }
    }
}

pub(super) fn failed_conditions(outcome: Outcome) -> Result<Vec<FailedCondition>, CaseError> {
    match outcome {
        Outcome::ConditionFailed(failed) => Ok(failed),
        other => Err(CaseError::Failed(format!("expected a failed condition, found {other:?}"))),
    }
}

pub(super) fn keys(entries: &[Entry]) -> Vec<&str> {
    entries.iter().map(|entry| entry.key.as_str()).collect()
}

/// Returns a binary pattern that depends on `len`, so that truncation or treatment as text is
/// detected.
pub(super) fn pattern(len: usize) -> Vec<u8> {
    // Copy in chunks with varying offsets, because byte-by-byte generation is slow in unoptimized
    // builds.
    let steps: Vec<u8> = (0..512_usize).map(|index| (index * 31 % 256) as u8).collect();
    let mut bytes = Vec::with_capacity(len + 256);
    while bytes.len() < len {
        let from = (bytes.len() / 256 + len) % 256;
        bytes.extend_from_slice(&steps[from..from + 256]);
    }
    bytes.truncate(len);
    bytes
}
