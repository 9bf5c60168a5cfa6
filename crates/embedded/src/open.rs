//! Opening a store: the one place of this crate that names concrete backends.

use std::{path::Path, sync::Arc, time::Duration};

use kvstore_storage::{BackupDir, BackupError, Budget, Clock, EngineError, OpenError, Position, RestorePoint, Store};
use kvstore_types::{FeedCursor, Revision, Timestamp};

use crate::{
    cluster::{
        Accept, ClusterStore, Membership, QuorumLog, RaftLog, StateMachine, Timing, alone, catch_up, check, entry_id, is_half_recovered,
        node_id, own_url, settle_alone,
    },
    config::EmbeddedConfig,
    data_dir::{
        self, RAFT, Restored, Tokens,
        identity::{Lineage, Owner, check_identity, cluster_name, restored_at},
    },
    durable::{DurableEngine, LogOf, read_only},
    engine::Engine,
    from_archive::ArchiveRestore,
    limits::ELECTION_TIMEOUT_MS_DEFAULT,
    log::{
        archive_hold,
        change_feed::ChangeFeed,
        wal::{RecordId, mark},
    },
    memory::MemoryEngine,
    mutant,
    replica::Replica,
    rocksdb::{RocksEngine, RocksTables},
    store::Embedded,
    tables::Tables,
};
pub use crate::{
    data_dir::{data_directory::identify, identity::DATA_FORMAT},
    disk::file_system::trims_at_once,
    rocksdb::{CheckLog, check_database, check_embedded},
};

/// Opens, or makes, the embedded store in a data directory. Blocks while the log is checked and replayed.
///
/// # Errors
/// See [`OpenError`]; nothing is changed on disk then.
pub fn open_embedded(config: &EmbeddedConfig, clock: Arc<dyn Clock>) -> Result<Arc<dyn Store>, OpenError> {
    open_embedded_on::<RocksTables>(config, clock)
}

/// The same on the tables of any storage engine.
pub fn open_embedded_on<T: Tables>(config: &EmbeddedConfig, clock: Arc<dyn Clock>) -> Result<Arc<dyn Store>, OpenError> {
    let engine = DurableEngine::<T>::open(config)?;
    let store = Embedded::start(engine, clock, config.reclaim_every).map_err(|error| OpenError::Other(error.to_string()))?;
    Ok(store)
}

/// Opens, or makes, a node of a cluster in a data directory, and gives what takes connections of the other nodes. Blocks while the log is read.
///
/// # Errors
/// See [`OpenError`].
pub fn open_cluster(config: &EmbeddedConfig, clock: Arc<dyn Clock>, membership: Membership) -> Result<(Arc<dyn Store>, Accept), OpenError> {
    open_cluster_with_timeout(config, clock, membership, Duration::from_millis(ELECTION_TIMEOUT_MS_DEFAULT))
}

/// Like [`open_cluster`], but with another election timeout.
///
/// # Errors
/// See [`OpenError`].
pub fn open_cluster_with_timeout(
    config: &EmbeddedConfig,
    clock: Arc<dyn Clock>,
    membership: Membership,
    election_timeout: Duration,
) -> Result<(Arc<dyn Store>, Accept), OpenError> {
    if config.data_dir.join(mark::ACCEPT).exists() {
        tracing::warn!(
            "ACCEPT_LOSS is for a single node and changes nothing here: a node of a cluster that lost something has to be replaced"
        );
    }
    let (engine, Opened { log, raft_log, applied, begins }) = open_member(config, MissingLog::Refuse)?;
    let id = node_id(engine.id())?;
    if is_half_recovered(&engine, id) {
        return Err(OpenError::Incomplete("a `kvstore cluster recover` was not finished here; run it again".into()));
    }
    match entry_id(applied).filter(|_| raft_log.is_new()) {
        Some(last) if begins => raft_log.begin_after(last, id),
        // It has forgotten its vote, and what it promised to keep.
        Some(_) => return Err(log_is_missing(&config.data_dir)),
        None => {}
    }
    let started = ClusterStore::start(id, (Arc::new(engine), log), config, membership, clock, Timing { election: election_timeout });
    let (store, accept) = started.map_err(|error| error.downcast().unwrap_or_else(|error| OpenError::Other(error.to_string())))?;
    Ok((store, accept))
}

/// What to do where a node's log is not what it was.
const ELSEWHERE: &str = "If the other nodes serve without this one, move its data directory away, start it empty, and run `kvstore cluster replace`; \
    never restore a member's disk from an older image. If this is the last node, or a `kvstore cluster recover` failed, keep the directory: move \
    what is left of raft/ out of it, and run `kvstore cluster recover`, which goes on with what the tables have";

/// What an opening does where a member's log is gone.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MissingLog {
    Refuse,
    UseTables,
}

/// What was opened beside a node's engine.
struct Opened {
    log: Arc<QuorumLog>,
    raft_log: RaftLog,
    applied: RecordId,
    begins: bool,
}

fn log_is_missing(root: &Path) -> OpenError {
    OpenError::Incomplete(format!("the cluster's log in {} is missing. Nothing was changed. {ELSEWHERE}", root.join(RAFT).display()))
}

fn open_member(config: &EmbeddedConfig, missing_log: MissingLog) -> Result<(RocksEngine, Opened), OpenError> {
    let mut opened = None;
    let engine = RocksEngine::open_member(config, &mut |LogOf { root, identity, applied, begins }| {
        // The first start made it before it named the database. Also a node that has nothing in tables yet may have promised something.
        if !begins
            && root.join("CURRENT").exists()
            && !root.join(RAFT).exists()
            && (missing_log == MissingLog::Refuse || applied.number == 0)
        {
            return Err(log_is_missing(root));
        }
        let raft_log = RaftLog::open(&root.join(RAFT), identity, entry_id(applied).as_ref(), config.memory);
        let raft_log = raft_log.map_err(|error| match error.kind() {
            std::io::ErrorKind::InvalidData => {
                OpenError::Damaged(format!("the cluster's log in {}: {error}. Nothing was changed. {ELSEWHERE}", root.join(RAFT).display()))
            }
            _ => OpenError::Other(format!("the cluster's log can't be opened: {error}")),
        })?;
        let end = FeedCursor { record: applied.number, run: applied.run, ..FeedCursor::default() };
        let feed = Arc::new(ChangeFeed::new(Arc::new(raft_log.clone()), end, config.budget.part(config.budget.limit() / 2)));
        let log = Arc::new(QuorumLog::new(feed, raft_log.clone(), Arc::default()));
        opened = Some(Opened { log: Arc::clone(&log), raft_log, applied, begins });
        Ok(log)
    })?;
    Ok((engine, opened.ok_or_else(|| OpenError::Other("its log was not opened".into()))?))
}

/// Makes the data of a single node, which no process uses, those of the first node of a cluster: that node serves alone until others are taken in.
/// `url` is where they reach it. Blocks.
///
/// # Errors
/// See [`OpenError`].
pub fn begin_cluster(config: &EmbeddedConfig, url: &str) -> Result<(), OpenError> {
    must_exist(config)?;
    let engine = RocksEngine::open(config)?;
    let other = |error: EngineError| OpenError::Other(error.to_string());
    let meta = alone(engine.id(), url)?;
    let meta: Vec<_> = meta.iter().map(|(name, value)| (&**name, &**value)).collect();
    engine.set_stamp(engine.position().stamp, &meta).map_err(other)?;
    engine.begin_cluster(engine.id(), engine.id()).map_err(other)
}

/// Makes what one node of a cluster has, which no process uses, the beginning of a new cluster: for when a majority of the others is lost for
/// good. `url` is where others will reach it; without it, where they did. After a failure it can be run again. Blocks.
///
/// # Errors
/// See [`OpenError`].
pub fn recover_cluster(config: &EmbeddedConfig, url: Option<&str>) -> Result<(), OpenError> {
    must_exist(config)?;
    let missing_log = if mutant::is("recover-cannot-be-repeated") { MissingLog::Refuse } else { MissingLog::UseTables };
    let (engine, Opened { log, raft_log, .. }) = open_member(config, missing_log)?;
    let before = node_id(engine.id())?;
    let other = |error: EngineError| OpenError::Other(error.to_string());
    let (engine, id) = (Arc::new(engine), data_dir::new_id().map_err(|error| OpenError::Other(error.to_string()))?);
    let replica: Arc<dyn Replica> = Arc::clone(&engine) as _;
    let state = StateMachine::new(Arc::clone(&replica), Arc::clone(&log.feed), Arc::clone(&log.proposals)).map_err(other)?;
    catch_up(&*replica, &raft_log, &state, u64::MAX)?;
    let url = url.map(str::to_owned).or_else(|| own_url(&state, before));
    let url = url.ok_or_else(|| OpenError::Other("it was never a part of a cluster".into()))?;
    let origin = cluster_name(log.feed.end().store);
    settle_alone(&*replica, alone(&id, &url)?, &config.data_dir)?;
    engine
        .begin_cluster(&id, &origin)
        .map_err(|error| OpenError::Other(format!("{error}; mend that, and run `kvstore cluster recover` again")))
}

/// Checks the Raft log of a stopped node and returns the number of its entries. Pass this function to `check_embedded`.
///
/// # Errors
/// The log is damaged, cannot be read, or starts after `applied`.
pub fn check_log(dir: &Path, identity: &str, applied: RecordId) -> std::io::Result<u64> {
    check(dir, identity, entry_id(applied).as_ref())
}

/// A cluster begins with what is there, and not with nothing.
fn must_exist(config: &EmbeddedConfig) -> Result<(), OpenError> {
    let (path, exists) = (config.data_dir.clone(), config.data_dir.join("IDENTITY").exists());
    if exists { Ok(()) } else { Err(OpenError::Unusable { path, reason: "there is no store in it".into() }) }
}

/// A store in memory alone: the executable specification. For tests and trials; it forgets everything.
///
/// # Errors
/// The system gives no thread.
pub fn open_memory(clock: Arc<dyn Clock>, reclaim_every: Option<Duration>) -> std::io::Result<Arc<dyn Store>> {
    let store = Embedded::start(MemoryEngine::default(), clock, reclaim_every)?;
    Ok(store)
}

/// The same with a memory budget, out of which it takes what it reads.
///
/// # Errors
/// The system gives no thread.
pub fn open_memory_within(budget: Budget, clock: Arc<dyn Clock>) -> std::io::Result<Arc<dyn Store>> {
    let store = Embedded::start(MemoryEngine::within(budget), clock, None)?;
    Ok(store)
}

/// Opens, or makes, the engine in a data directory, without a committer: for the suite of engines.
///
/// # Errors
/// See [`OpenError`]; nothing is changed on disk then.
pub fn open_engine(config: &EmbeddedConfig) -> Result<Arc<dyn Engine>, OpenError> {
    Ok(Arc::new(RocksEngine::open(config)?))
}

/// The position of a database that lies in this directory, such as a checkpoint's. It is opened to find out, for reading alone:
/// nothing in the directory changes. Blocks.
///
/// # Errors
/// See [`OpenError`].
pub fn read_position(database: &Path) -> Result<Position, OpenError> {
    Ok(read_only::reached::<RocksTables>(database)?.position)
}

/// Makes a data directory from a backup. `progress` is told the bytes of each piece. Blocks.
///
/// # Errors
/// The backup is damaged, the directory holds data or is in use, or it can't be written. What was made is removed then.
pub fn restore_embedded(
    backup: &BackupDir,
    data_dir: &Path,
    tokens: Tokens,
    progress: &mut dyn FnMut(u64),
) -> Result<Restored, BackupError> {
    let target = data_dir::RestoreTarget::begin::<RocksTables>(data_dir)?;
    let reached = read_only::reached::<RocksTables>(&backup.files()).map_err(damaged_backup)?;
    let position = reached.position;
    if position.revision < backup.manifest().revision() {
        let (found, promised) = (position.revision, backup.manifest().revision());
        return Err(BackupError::Damaged(format!("it ends at revision {found}, and was written with {promised}")));
    }
    backup.copy_to(&target.database(), progress)?;
    let access_document = read_only::access_document::<RocksTables>(&target.database())?;
    let identity = target
        .finish(&backup.manifest().identity, reached, &Lineage { tokens, ..Lineage::default() })
        .map_err(|source| BackupError::Write { path: data_dir.to_owned(), source })?;
    Ok(Restored { identity, position, access_document })
}

/// Begins to make a data directory from an archive. Blocks.
///
/// # Errors
/// The directory holds data, is in use, or can't be written.
pub fn begin_restore(data_dir: &Path) -> Result<ArchiveRestore<impl Tables + use<>>, OpenError> {
    ArchiveRestore::<RocksTables>::new(data_dir)
}

/// Whether a directory holds a store that is in use, or was ever written to. Blocks.
#[must_use]
pub fn holds_store(data_dir: &Path) -> bool {
    data_dir::holds_store::<RocksTables>(data_dir)
}

/// The names that the store of a single node, and those that it was made from, have in an archive. None without a store. Blocks.
#[must_use]
pub fn archive_names(data_dir: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(data_dir.join("IDENTITY")).unwrap_or_default();
    check_identity(data_dir, &text, None).into_iter().chain(Lineage::parse(&text).origins).collect()
}

/// The last record of a stopped single node, and the revision after that record. Returns `None` for a cluster node, for a directory that
/// is in use, and for one that cannot be read. Blocks.
#[must_use]
pub fn last_record(data_dir: &Path) -> Option<(RecordId, Revision)> {
    check_identity(data_dir, &std::fs::read_to_string(data_dir.join("IDENTITY")).ok()?, Some(Owner::Node)).ok()?;
    read_only::last_record::<RocksTables>(data_dir)
}

/// The record and revision to which a store was restored from an archive, and the history that the restore left behind. Blocks.
#[must_use]
pub fn restore_point(data_dir: &Path) -> Option<RestorePoint> {
    let text = std::fs::read_to_string(data_dir.join("IDENTITY")).ok()?;
    let (lineage, mut point) = (Lineage::parse(&text), RestorePoint::default());
    (point.record, point.position.revision, point.abandoned) = (lineage.continued?, restored_at(&text)?, lineage.abandoned);
    Some(point)
}

/// The place in which the store of a data directory is archived. Blocks.
#[must_use]
pub fn archive_place(data_dir: &Path) -> Option<String> {
    archive_hold::read(data_dir).map(|note| note.place)
}

/// When the store in a data directory that no process uses was last written, by the clock of then; `None` where that can't be told. Nothing
/// is changed. Blocks.
#[must_use]
pub fn last_write(data_dir: &Path) -> Option<Timestamp> {
    read_only::last_write::<RocksTables>(data_dir)
}

/// A damaged database in a backup is a damaged backup.
fn damaged_backup(error: OpenError) -> BackupError {
    match error {
        OpenError::Damaged(reason) | OpenError::Other(reason) => BackupError::Damaged(reason),
        error => error.into(),
    }
}

/// An engine in memory alone.
#[must_use]
pub fn open_memory_engine() -> Arc<dyn Engine> {
    Arc::new(MemoryEngine::default())
}
