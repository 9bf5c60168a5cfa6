//! Runs random histories against both the embedded store and the in-memory reference model. Every
//! outcome, entry and page must be identical.
//!
//! The two clocks advance together. Reclaiming is disabled, because it would consume timestamps at
//! unpredictable times.

mod history;

use std::sync::Arc;

use kvstore_conformance::{START, data_dirs::config};
use kvstore_embedded::{EmbeddedConfig, open_embedded, open_memory_with_restarts};
use kvstore_storage::{ManualClock, Store};
use kvstore_types::{Consistency, KeyRange, Projection, RangeQuery, Timestamp};
use proptest::{
    prelude::*,
    test_runner::{Config, FileFailurePersistence},
};
use tempfile::TempDir;

use self::history::{HistoryStep, RequestBuilder, op};

const HISTORIES: u32 = 64;
const OPS: usize = 60;

proptest! {
    #![proptest_config(Config {
        cases: HISTORIES,
        failure_persistence: Some(Box::new(FileFailurePersistence::Off)),
        max_shrink_iters: 400,
        ..Config::default()
    })]

    #[test]
    fn embedded_store_matches_reference_model(history in prop::collection::vec(op(), 1..=OPS)) {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let mut pair = StorePair::open().await;
            for (step, op) in history.into_iter().enumerate() {
                pair.step(step, op).await?;
            }
            pair.compare_contents("the end of the history").await
        })?;
    }
}

/// The two stores and the revisions that the history has seen so far.
struct StorePair {
    config: EmbeddedConfig,
    clocks: [Arc<ManualClock>; 2],
    model: Arc<dyn Store>,
    restart_model: Box<dyn Fn()>,
    embedded: Arc<dyn Store>,
    now: Timestamp,
    /// The latest time that the clocks have shown.
    latest: Timestamp,
    requests: RequestBuilder,
    /// Must be dropped last, because a store takes a second to close if its directory has already
    /// been deleted.
    _dir: TempDir,
}

impl StorePair {
    async fn open() -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        let config = config(&dir.path().join("data"), None);
        let clocks = [Arc::new(ManualClock::at(START)), Arc::new(ManualClock::at(START))];
        let (model, restart_model) =
            open_memory_with_restarts(clocks[0].clone()).expect("a thread for the committer");
        let embedded = open(&config, &clocks[1]).await;
        Self {
            config,
            clocks,
            model,
            restart_model: Box::new(restart_model),
            embedded,
            now: START,
            latest: START,
            requests: RequestBuilder::default(),
            _dir: dir,
        }
    }

    async fn step(&mut self, step: usize, op: HistoryStep) -> Result<(), TestCaseError> {
        let at = format!("step {step}, {op:?}");
        match op {
            HistoryStep::Batch(write) => {
                let batch = self.requests.batch(&write);
                let expected = self
                    .model
                    .write(Arc::clone(&batch))
                    .await
                    .expect("the model should accept the write");
                let found = self
                    .embedded
                    .write(batch)
                    .await
                    .expect("the embedded store should accept the write");
                prop_assert_eq!(&found, &expected, "the outcome at {}", at);
                self.requests.record_outcome(&expected);
                prop_assert_eq!(
                    self.embedded.applied_revision(),
                    self.model.applied_revision(),
                    "the revision at {}",
                    at
                );
            }
            HistoryStep::Read(key, projection) => {
                let key = history::key(key);
                let expected = self
                    .model
                    .read(&key, projection, Consistency::Linearizable)
                    .await
                    .expect("a read");
                let found = self
                    .embedded
                    .read(&key, projection, Consistency::Linearizable)
                    .await
                    .expect("a read");
                prop_assert_eq!(found, expected, "the entry at {}", at);
            }
            HistoryStep::ReadMany(keys) => {
                let keys: Vec<_> = keys.into_iter().map(history::key).collect();
                let expected = self
                    .model
                    .read_many(&keys, Consistency::Linearizable)
                    .await
                    .expect("a read")
                    .value;
                let found = self
                    .embedded
                    .read_many(&keys, Consistency::Linearizable)
                    .await
                    .expect("a read")
                    .value;
                prop_assert_eq!(found, expected, "the entries at {}", at);
            }
            HistoryStep::RangeQuery(scan) => {
                self.compare_page(&self.requests.read_range(&scan), &at).await?
            }
            HistoryStep::Clock(micros) => {
                self.set_clocks(Timestamp::from_micros(self.now.as_micros() + micros));
            }
            HistoryStep::Reopen => self.reopen().await?,
        }
        Ok(())
    }

    fn set_clocks(&mut self, now: Timestamp) {
        self.now = now;
        self.latest = self.latest.max(now);
        self.clocks.iter().for_each(|clock| clock.set(now));
    }

    async fn compare_page(&self, scan: &RangeQuery, at: &str) -> Result<(), TestCaseError> {
        let expected =
            self.model.read_range(scan, Consistency::Linearizable).await.expect("a page").value;
        let found =
            self.embedded.read_range(scan, Consistency::Linearizable).await.expect("a page").value;
        prop_assert_eq!(found, expected, "the page at {}", at);
        Ok(())
    }

    async fn compare_contents(&self, at: &str) -> Result<(), TestCaseError> {
        for projection in [Projection::Full, Projection::Header] {
            for reverse in [false, true] {
                self.compare_page(
                    &RangeQuery { projection, reverse, ..RangeQuery::of(KeyRange::all()) },
                    at,
                )
                .await?;
            }
        }
        Ok(())
    }

    /// Closes and reopens the embedded store. Reads advance the store clock, but only writes
    /// persist it. The clock of the reopened store could therefore fall behind that of the model,
    /// which is never reopened. To keep the two in step, both stores first receive a write, which
    /// persists the current time.
    ///
    /// The next write jumps to the time. It follows with a correct clock, because its revision would
    /// otherwise be random.
    async fn reopen(&mut self) -> Result<(), TestCaseError> {
        self.compare_write("before reopening").await?;
        self.embedded.shutdown().await.expect("a shutdown");
        let Self { model, .. } = self;
        // Drop the old store to unlock its directory.
        self.embedded = Arc::clone(model);
        self.embedded = open(&self.config, &self.clocks[1]).await;
        self.compare_contents("after reopening").await?;

        (self.restart_model)();
        self.set_clocks(self.latest.plus_seconds(1));
        self.compare_write("after reopening").await?;
        prop_assert_eq!(self.embedded.applied_revision().0, self.now.as_micros().cast_unsigned());
        Ok(())
    }

    async fn compare_write(&mut self, at: &str) -> Result<(), TestCaseError> {
        let batch = self.requests.put_to_unused_key();
        let expected =
            self.model.write(Arc::clone(&batch)).await.expect("the model should accept the write");
        let found =
            self.embedded.write(batch).await.expect("the embedded store should accept the write");
        prop_assert_eq!(found, expected, "the outcome of the write {}", at);
        Ok(())
    }
}

async fn open(config: &EmbeddedConfig, clock: &Arc<ManualClock>) -> Arc<dyn Store> {
    let deadline = tokio::time::Instant::now() + std::time::Duration::from_secs(30);
    loop {
        let (config, clock) = (config.clone(), clock.clone());
        match tokio::task::spawn_blocking(move || open_embedded(&config, clock))
            .await
            .expect("the open task should not panic")
        {
            Ok(store) => return store,
            Err(error) => {
                assert!(
                    tokio::time::Instant::now() < deadline,
                    "the embedded store cannot be opened: {error}"
                );
                kvstore_testkit::pause().await;
            }
        }
    }
}
