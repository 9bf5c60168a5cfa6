//! The test harness. `ArchiveHarness` provides an object store, a clock and data directories, and
//! `ArchivedNode` is a store with its archiver.

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use kvstore_archive::{
    ArchiveError, ArchiveHandle, Archiver, ArchiverOptions, PointInTime, RestorableRange,
    RestoreRequest, check, restore,
};
use kvstore_embedded::{
    ChangeRetention, EmbeddedConfig, TokenPolicy, begin_restore, check_database, open_embedded,
};
use kvstore_storage::{
    ArchiveHealth, ArchiveRole, ArchiveSource, Budget, CheckFinding, CheckObserver, CheckProgress,
    Clock as _, EngineError, LogCheckpoint, LogRecord, ManualClock, MemoryPlan, OpenError,
    Position, RecordId, Store, StoreError,
};
use kvstore_testkit::until;
use kvstore_types::{
    Consistency, Item, Key, KeyRange, Mutation, Outcome, RangeQuery, Timestamp, WriteBatch,
};
use tempfile::TempDir;

use crate::storage::MockObjectStore;

pub(crate) const DEADLINE: Duration = Duration::from_secs(120);
pub(crate) const DAY: Duration = Duration::from_secs(86_400);
const START: Timestamp = Timestamp::from_micros(1_800_000_000_000_000);

/// The entries of a store, as a map from key to revision and value.
pub(crate) type EntriesByKey = BTreeMap<String, (u64, Bytes)>;

pub(crate) struct ArchiveHarness {
    pub(crate) storage: MockObjectStore,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) keep: Option<Duration>,
    pub(crate) budget: Budget,
    restores: AtomicU32,
    dir: TempDir,
}

pub(crate) struct ArchivedNode {
    pub(crate) store: Arc<dyn Store>,
    archiver: Archiver,
    pub(crate) is_short_of_space: Arc<AtomicBool>,
}

/// The result of an archive check.
#[derive(Debug, Default)]
pub(crate) struct CheckReport {
    pub(crate) findings: Vec<String>,
    pub(crate) notes: Vec<String>,
    pub(crate) ranges: Vec<RestorableRange>,
    /// The number of files and log objects that the check read.
    pub(crate) objects: usize,
}

impl ArchiveHarness {
    pub(crate) fn new() -> Self {
        let clock = Arc::new(ManualClock::at(START));
        Self {
            storage: MockObjectStore::new(&clock),
            clock,
            keep: Some(3 * DAY),
            budget: Budget::default(),
            restores: 0.into(),
            dir: TempDir::new().expect("a directory"),
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns a configuration that retains log only for the archive.
    pub(crate) fn config(&self, name: &str) -> EmbeddedConfig {
        EmbeddedConfig {
            memory: MemoryPlan::from_mb(64),
            min_free_space_bytes: 0,
            reclaim_interval: None,
            change_retention: ChangeRetention { bytes: 0, age: Duration::ZERO },
            archive_retention_bytes: Some(u64::MAX),
            ..EmbeddedConfig::new(self.path(name))
        }
    }

    /// Opens a store, waiting until the previous store's threads have released the directory.
    pub(crate) async fn open(&self, config: &EmbeddedConfig) -> Arc<dyn Store> {
        let mut opened = None;
        until("the directory is unlocked", async || {
            opened = Some(open_embedded(config, self.clock.clone()))
                .filter(|opened| !matches!(opened, Err(OpenError::InUse(_))));
            opened.is_some()
        })
        .await;
        opened.expect("the open was attempted").expect("a store")
    }

    pub(crate) async fn start(&self, name: &str) -> ArchivedNode {
        self.start_with(&self.config(name)).await
    }

    pub(crate) async fn start_with(&self, config: &EmbeddedConfig) -> ArchivedNode {
        let (store, is_short_of_space) = (self.open(config).await, Arc::<AtomicBool>::default());
        let source = LowDiskSource {
            inner: store
                .maintenance()
                .and_then(|it| it.archive_source())
                .expect("the store supports archiving"),
            is_short_of_space: Arc::clone(&is_short_of_space),
        };
        let (every, clock) = (Duration::from_millis(40), self.clock.clone());
        let options = ArchiverOptions {
            every,
            keep: self.keep,
            check_database,
            budget: self.budget.clone(),
            clock,
        };
        let archiver = Archiver::start(archive(&self.storage), Arc::new(source), options)
            .await
            .expect("an archiver");
        ArchivedNode { store, archiver, is_short_of_space }
    }

    /// Restores into a directory and returns the object errors that the restore avoided.
    pub(crate) async fn restore_into(
        &self,
        storage: &MockObjectStore,
        name: &str,
        at: Option<PointInTime>,
    ) -> Result<Vec<String>, ArchiveError> {
        let open =
            || Ok::<_, ArchiveError>(begin_restore(&self.path(name)).expect("a new directory"));
        let restored = restore(
            &archive(storage).retrying(|_| true),
            (RestoreRequest { at, history: None, replays_from: None }, self.clock.now()),
            open,
            &mut |_| {},
        )
        .await?;
        restored.sink.finish(&restored.point, TokenPolicy::Drop).expect("a data directory");
        Ok(restored.avoided_errors)
    }

    pub(crate) async fn restored_from(
        &self,
        storage: &MockObjectStore,
        at: Option<PointInTime>,
    ) -> Result<EntriesByKey, ArchiveError> {
        let name = format!("restored-{}", self.restores.fetch_add(1, Ordering::Relaxed));
        self.restore_into(storage, &name, at).await?;
        let state = state(&*self.open(&self.config(&name)).await).await;
        std::fs::remove_dir_all(self.path(&name)).expect("removable");
        Ok(state)
    }

    pub(crate) async fn restored(&self) -> EntriesByKey {
        self.restored_from(&self.storage, None).await.expect("restorable")
    }

    pub(crate) async fn restored_at(&self, time: Timestamp) -> Result<EntriesByKey, ArchiveError> {
        self.restored_from(&self.storage, Some(PointInTime::Time(time))).await
    }

    pub(crate) fn log_file_count(&self, name: &str) -> usize {
        std::fs::read_dir(self.path(name).join("db-000001/wal")).expect("a log").count()
    }
}

pub(crate) fn archive(storage: &MockObjectStore) -> ArchiveHandle {
    ArchiveHandle::new(Arc::new(storage.clone()), "s3://bucket/path")
}

pub(crate) async fn run_check(storage: &MockObjectStore) -> CheckReport {
    let mut report = CheckReport::default();
    let result = check(&archive(storage), &mut report).await.expect("an archive");
    (report.ranges, report.objects) = (result.ranges, result.read.items as usize);
    report
}

pub(crate) async fn state(store: &dyn Store) -> EntriesByKey {
    let (mut state, mut query) = (EntriesByKey::new(), RangeQuery::of(KeyRange::all()));
    loop {
        let page = store.read_range(&query, Consistency::Linearizable).await.expect("a page").value;
        let copy = |value: Option<Bytes>| Bytes::copy_from_slice(&value.expect("a value"));
        state.extend(
            page.entries
                .into_iter()
                .map(|entry| (entry.key.to_string(), (entry.header.revision.0, copy(entry.value)))),
        );
        let Some(next) = page.next else { return state };
        query.after = Some(next);
    }
}

/// Writes one batch, in which a value of `None` deletes the key. Returns the batch's revision.
pub(crate) async fn write(store: &dyn Store, changes: &[(String, Option<Bytes>)]) -> u64 {
    let item = |(key, value): &(String, Option<Bytes>)| Item {
        key: Key::new(key).expect("a key"),
        mutation: value.as_ref().map_or(Mutation::Delete, |value| Mutation::Put {
            value: value.to_vec().into(),
            ttl: None,
        }),
        condition: None,
    };
    let outcome = store
        .write(Arc::new(
            WriteBatch::new(changes.iter().map(item).collect(), None).expect("a batch"),
        ))
        .await;
    if let Outcome::Applied(applied) = outcome.expect("written") { applied.revision.0 } else { 0 }
}

impl ArchivedNode {
    pub(crate) async fn put(&self, key: &str, value: impl Into<Bytes>) {
        write(&*self.store, &[(key.into(), Some(value.into()))]).await;
    }

    pub(crate) async fn state(&self) -> EntriesByKey {
        state(&*self.store).await
    }

    pub(crate) fn health(&self) -> ArchiveHealth {
        self.archiver.control().health().expect("the node is archiving")
    }

    pub(crate) async fn wait_until_archived(&self) {
        until("all writes are archived", async || self.health().lag.is_zero()).await;
    }

    pub(crate) async fn wait_for_problem(&self, substring: &str) {
        until(substring, async || {
            self.health().problem.is_some_and(|problem| problem.contains(substring))
        })
        .await;
    }

    /// Shuts down gracefully and returns whether all writes were archived.
    pub(crate) async fn stop(self, time_limit: Duration) -> bool {
        self.store.shutdown().await.expect("stopped");
        self.archiver.stop(time_limit).await
    }
}

impl CheckObserver for CheckReport {
    fn finding(&mut self, finding: CheckFinding) {
        self.findings.push(finding.description);
    }

    fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    fn progress(&mut self, _: CheckProgress) {}
}

/// Wraps a store so that a test can simulate low disk space.
struct LowDiskSource {
    inner: Arc<dyn ArchiveSource>,
    is_short_of_space: Arc<AtomicBool>,
}

impl ArchiveSource for LowDiskSource {
    fn name(&self) -> Option<String> {
        self.inner.name()
    }

    fn origins(&self) -> Vec<String> {
        self.inner.origins()
    }

    fn inherited_until(&self, origin: &str) -> Option<u64> {
        self.inner.inherited_until(origin)
    }

    fn abandoned(&self) -> Option<RecordId> {
        self.inner.abandoned()
    }

    fn role(&self) -> ArchiveRole {
        self.inner.role()
    }

    fn last_applied(&self) -> (RecordId, Position) {
        self.inner.last_applied()
    }

    fn written_bytes(&self) -> u64 {
        self.inner.written_bytes()
    }

    fn resume_points(&self) -> Vec<RecordId> {
        self.inner.resume_points()
    }

    fn read_after(&self, after: RecordId, bytes_max: u64) -> Result<Vec<LogRecord>, EngineError> {
        self.inner.read_after(after, bytes_max)
    }

    fn checkpoint(&self) -> Result<LogCheckpoint, StoreError> {
        self.inner.checkpoint()
    }

    fn is_low_on_space(&self) -> bool {
        self.is_short_of_space.load(Ordering::Relaxed) || self.inner.is_low_on_space()
    }

    fn saved_location(&self) -> Option<String> {
        self.inner.saved_location()
    }

    fn save_progress(&self, location: &str, archived: Option<RecordId>) -> io::Result<()> {
        self.inner.save_progress(location, archived)
    }

    fn retain_after(&self, record: u64) {
        self.inner.retain_after(record);
    }
}
