//! `Rig`: a storage, a clock and data directories; `Node`: a store in one of them with its archiver.

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use kvstore_archive::{
    Archive, ArchiveError, Archiver, ArchiverOptions, Moment, Span, Wanted, check, restore,
};
use kvstore_embedded::{
    ChangesKept, EmbeddedConfig, Tokens, begin_restore, check_database, open_embedded,
};
use kvstore_storage::{
    ArchiveHealth, ArchiveRole, ArchiveSource, Budget, CheckObserver, CheckProgress, Checkpoint,
    Clock as _, EngineError, Finding, LogRecord, ManualClock, MemoryPlan, OpenError, Position,
    RecordId, Store, StoreError,
};
use kvstore_types::{
    Consistency, Item, Key, KeyRange, Mutation, Outcome, RangeQuery, Timestamp, WriteBatch,
};
use tempfile::TempDir;

use crate::storage::Storage;

pub(crate) const DEADLINE: Duration = Duration::from_secs(120);
pub(crate) const DAY: Duration = Duration::from_secs(86_400);
const START: Timestamp = Timestamp::from_micros(1_800_000_000_000_000);

/// The entries of a store: each key with its revision and its value.
pub(crate) type State = BTreeMap<String, (u64, Bytes)>;

pub(crate) struct Rig {
    pub(crate) storage: Storage,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) keep: Option<Duration>,
    pub(crate) budget: Budget,
    restores: AtomicU32,
    dir: TempDir,
}

pub(crate) struct Node {
    pub(crate) store: Arc<dyn Store>,
    archiver: Archiver,
    pub(crate) is_short_of_space: Arc<AtomicBool>,
}

/// What a check has said.
#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) findings: Vec<String>,
    pub(crate) notes: Vec<String>,
    pub(crate) spans: Vec<Span>,
    /// The number of files and log objects that it read.
    pub(crate) objects: usize,
}

pub(crate) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < DEADLINE, "not in {DEADLINE:?}: {what}");
        kvstore_testkit::pause().await;
    }
}

impl Rig {
    pub(crate) fn new() -> Self {
        let clock = Arc::new(ManualClock::at(START));
        Self {
            storage: Storage::new(&clock),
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

    /// No log is kept but for the archive.
    pub(crate) fn config(&self, name: &str) -> EmbeddedConfig {
        EmbeddedConfig {
            memory: MemoryPlan::from_mb(64),
            free_space_floor_bytes: 0,
            reclaim_every: None,
            changes_kept: ChangesKept { bytes: 0, age: Duration::ZERO },
            archive_hold_bytes: Some(u64::MAX),
            ..EmbeddedConfig::new(self.path(name))
        }
    }

    /// Opens a store, once the threads of the last one have let go of its directory.
    pub(crate) async fn open(&self, config: &EmbeddedConfig) -> Arc<dyn Store> {
        let mut opened = None;
        until("the directory is free", || {
            opened = Some(open_embedded(config, self.clock.clone()))
                .filter(|opened| !matches!(opened, Err(OpenError::InUse(_))));
            opened.is_some()
        })
        .await;
        opened.expect("just found").expect("a store")
    }

    pub(crate) async fn start(&self, name: &str) -> Node {
        self.start_with(&self.config(name)).await
    }

    pub(crate) async fn start_with(&self, config: &EmbeddedConfig) -> Node {
        let (store, is_short_of_space) = (self.open(config).await, Arc::<AtomicBool>::default());
        let source = Source {
            real: store.archive_source().expect("it has an archive"),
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
        Node { store, archiver, is_short_of_space }
    }

    /// Restores into a directory. Gives the faults that it did without.
    pub(crate) async fn restore_into(
        &self,
        storage: &Storage,
        name: &str,
        at: Option<Moment>,
    ) -> Result<Vec<String>, ArchiveError> {
        let open =
            || Ok::<_, ArchiveError>(begin_restore(&self.path(name)).expect("a new directory"));
        let restored = restore(
            &archive(storage).retrying(|_| true),
            (Wanted { at, history: None }, self.clock.now()),
            open,
            &mut |_| {},
        )
        .await?;
        restored.sink.finish(&restored.point, Tokens::Drop).expect("a data directory");
        Ok(restored.faults)
    }

    pub(crate) async fn restored_from(
        &self,
        storage: &Storage,
        at: Option<Moment>,
    ) -> Result<State, ArchiveError> {
        let name = format!("restored-{}", self.restores.fetch_add(1, Ordering::Relaxed));
        self.restore_into(storage, &name, at).await?;
        let state = state(&*self.open(&self.config(&name)).await).await;
        std::fs::remove_dir_all(self.path(&name)).expect("removable");
        Ok(state)
    }

    pub(crate) async fn restored(&self) -> State {
        self.restored_from(&self.storage, None).await.expect("restorable")
    }

    pub(crate) async fn restored_at(&self, time: Timestamp) -> Result<State, ArchiveError> {
        self.restored_from(&self.storage, Some(Moment::Time(time))).await
    }

    pub(crate) fn log_files(&self, name: &str) -> usize {
        std::fs::read_dir(self.path(name).join("db-000001/wal")).expect("a log").count()
    }
}

pub(crate) fn archive(storage: &Storage) -> Archive {
    Archive::new(Arc::new(storage.clone()), "s3://bucket/path")
}

pub(crate) async fn checked(storage: &Storage) -> Report {
    let mut report = Report::default();
    let checked = check(&archive(storage), &mut report).await.expect("an archive");
    (report.spans, report.objects) = (checked.spans, checked.read.items as usize);
    report
}

pub(crate) async fn state(store: &dyn Store) -> State {
    let (mut state, mut query) = (State::new(), RangeQuery::of(KeyRange::all()));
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

/// Writes one batch, in which no value is a delete. Gives its revision.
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

impl Node {
    pub(crate) async fn put(&self, key: &str, value: impl Into<Bytes>) {
        write(&*self.store, &[(key.into(), Some(value.into()))]).await;
    }

    pub(crate) async fn state(&self) -> State {
        state(&*self.store).await
    }

    pub(crate) fn health(&self) -> ArchiveHealth {
        self.archiver.control().health().expect("it archives")
    }

    pub(crate) async fn caught_up(&self) {
        until("the archive has all", || self.health().behind.is_zero()).await;
    }

    pub(crate) async fn reports(&self, part: &str) {
        until(part, || self.health().problem.is_some_and(|problem| problem.contains(part))).await;
    }

    /// Stops in order. Returns whether the archive has all.
    pub(crate) async fn stop(self, within: Duration) -> bool {
        self.store.shutdown().await.expect("stopped");
        self.archiver.stop(within).await
    }
}

impl CheckObserver for Report {
    fn finding(&mut self, finding: Finding) {
        self.findings.push(finding.what);
    }

    fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    fn progress(&mut self, _: CheckProgress) {}
}

/// A store whose disk is as full as the test says.
struct Source {
    real: Arc<dyn ArchiveSource>,
    is_short_of_space: Arc<AtomicBool>,
}

impl ArchiveSource for Source {
    fn name(&self) -> Option<String> {
        self.real.name()
    }

    fn origins(&self) -> Vec<String> {
        self.real.origins()
    }

    fn inherited_until(&self, origin: &str) -> Option<u64> {
        self.real.inherited_until(origin)
    }

    fn abandoned(&self) -> Option<RecordId> {
        self.real.abandoned()
    }

    fn role(&self) -> ArchiveRole {
        self.real.role()
    }

    fn end(&self) -> (RecordId, Position) {
        self.real.end()
    }

    fn written_bytes(&self) -> u64 {
        self.real.written_bytes()
    }

    fn resume_points(&self) -> Vec<RecordId> {
        self.real.resume_points()
    }

    fn read_after(&self, after: RecordId, bytes_max: u64) -> Result<Vec<LogRecord>, EngineError> {
        self.real.read_after(after, bytes_max)
    }

    fn checkpoint(&self) -> Result<(Checkpoint, RecordId, Position), StoreError> {
        self.real.checkpoint()
    }

    fn is_short_of_space(&self) -> bool {
        self.is_short_of_space.load(Ordering::Relaxed) || self.real.is_short_of_space()
    }

    fn place(&self) -> Option<String> {
        self.real.place()
    }

    fn note(&self, place: &str, archived: Option<RecordId>) -> io::Result<()> {
        self.real.note(place, archived)
    }

    fn hold_after(&self, record: u64) {
        self.real.hold_after(record);
    }
}
