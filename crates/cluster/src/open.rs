//! Entry points: opening a cluster node, and the offline operations that create a cluster, recover it, and check its Raft log.

use std::{path::Path, sync::Arc, time::Duration};

use kvstore_embedded::{
    ChangeFeed, EmbeddedConfig, Engine as _,
    replication::{
        ACCEPT_LOSS_FILE, OpenLogParams, RAFT_DIR, Replica, RocksEngine, cluster_name, mutant,
        new_id,
    },
};
use kvstore_storage::{Clock, EngineError, OpenError, RecordId, Store};
use kvstore_types::FeedCursor;

use crate::{
    bootstrap::{
        catch_up, convert_to_single_node_cluster, is_half_recovered, node_id, own_url,
        single_node_meta,
    },
    raft::{
        quorum_log::QuorumLog,
        raft_log::{RaftLog, check},
        raft_types::entry_id,
        state_machine::StateMachine,
        timing::Timing,
    },
    store::{Accept, ClusterStore, Membership},
};

/// The default election timeout of a cluster.
pub const ELECTION_TIMEOUT_MS_DEFAULT: u64 = 1_000;

/// Opens, or makes, a node of a cluster in a data directory, and gives what takes connections of the other nodes. Blocks while the log is read.
///
/// # Errors
/// See [`OpenError`].
pub fn open_cluster(
    config: &EmbeddedConfig,
    clock: Arc<dyn Clock>,
    membership: Membership,
) -> Result<(Arc<dyn Store>, Accept), OpenError> {
    open_cluster_with_timeout(
        config,
        clock,
        membership,
        Duration::from_millis(ELECTION_TIMEOUT_MS_DEFAULT),
    )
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
    if config.data_dir.join(ACCEPT_LOSS_FILE).exists() {
        tracing::warn!(
            "ACCEPT_LOSS is for a single node and changes nothing here: a node of a cluster that lost something has to be replaced"
        );
    }
    let (engine, OpenedLog { log, raft_log, applied, is_bootstrap }) =
        open_cluster_engine(config, MissingLog::Fail)?;
    let id = node_id(engine.id())?;
    if is_half_recovered(&engine, id) {
        return Err(OpenError::Incomplete(
            "a `kvstore cluster recover` was not finished here; run it again".into(),
        ));
    }
    match entry_id(applied).filter(|_| raft_log.is_new()) {
        Some(last) if is_bootstrap => raft_log.start_after(last, id),
        // It has forgotten its vote, and what it promised to keep.
        Some(_) => return Err(log_is_missing(&config.data_dir)),
        None => {}
    }
    let started = ClusterStore::start(
        id,
        (Arc::new(engine), log),
        config,
        membership,
        clock,
        Timing { election: election_timeout },
    );
    let (store, accept) = started.map_err(|error| {
        error.downcast().unwrap_or_else(|error| OpenError::Other(error.to_string()))
    })?;
    Ok((store, accept))
}

/// What to do where a node's log is not what it was.
const LOST_LOG_ADVICE: &str = "If the other nodes serve without this one, move its data directory away, start it empty, and run `kvstore cluster replace`; \
    never restore a member's disk from an older image. If this is the last node, or a `kvstore cluster recover` failed, keep the directory: move \
    what is left of raft/ out of it, and run `kvstore cluster recover`, which goes on with what the tables have";

/// What an opening does where a member's log is gone.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MissingLog {
    Fail,
    UseStoredData,
}

/// What was opened beside a node's engine.
struct OpenedLog {
    log: Arc<QuorumLog>,
    raft_log: RaftLog,
    applied: RecordId,
    is_bootstrap: bool,
}

fn log_is_missing(root: &Path) -> OpenError {
    OpenError::Incomplete(format!(
        "the cluster's log in {} is missing. Nothing was changed. {LOST_LOG_ADVICE}",
        root.join(RAFT_DIR).display()
    ))
}

fn open_cluster_engine(
    config: &EmbeddedConfig,
    missing_log: MissingLog,
) -> Result<(RocksEngine, OpenedLog), OpenError> {
    let mut opened = None;
    let engine = RocksEngine::open_cluster_node(
        config,
        &mut |OpenLogParams { root, identity, applied, is_bootstrap }| {
            // The first start made it before it named the database. Also a node that has nothing in tables yet may have promised something.
            if !is_bootstrap
                && root.join("CURRENT").exists()
                && !root.join(RAFT_DIR).exists()
                && (missing_log == MissingLog::Fail || applied.number == 0)
            {
                return Err(log_is_missing(root));
            }
            let raft_log = RaftLog::open(
                &root.join(RAFT_DIR),
                identity,
                entry_id(applied).as_ref(),
                config.memory,
            );
            let raft_log = raft_log.map_err(|error| match error.kind() {
                std::io::ErrorKind::InvalidData => OpenError::Corrupt(format!(
                    "the cluster's log in {}: {error}. Nothing was changed. {LOST_LOG_ADVICE}",
                    root.join(RAFT_DIR).display()
                )),
                _ => OpenError::Other(format!("the cluster's log can't be opened: {error}")),
            })?;
            let end = FeedCursor {
                record: applied.number,
                run: applied.incarnation,
                ..FeedCursor::default()
            };
            let feed = Arc::new(ChangeFeed::new(
                Arc::new(raft_log.clone()),
                end,
                config.budget.sub_budget(config.budget.limit() / 2),
            ));
            let log = Arc::new(QuorumLog::new(feed, raft_log.clone(), Arc::default()));
            opened = Some(OpenedLog { log: Arc::clone(&log), raft_log, applied, is_bootstrap });
            Ok(log)
        },
    )?;
    Ok((engine, opened.ok_or_else(|| OpenError::Other("its log was not opened".into()))?))
}

/// Makes the data of a single node, which no process uses, those of the first node of a cluster: that node serves alone until others are taken in.
/// `url` is where they reach it. Blocks.
///
/// # Errors
/// See [`OpenError`].
pub fn bootstrap_cluster(config: &EmbeddedConfig, url: &str) -> Result<(), OpenError> {
    require_existing_store(config)?;
    let engine = RocksEngine::open(config)?;
    let other = |error: EngineError| OpenError::Other(error.to_string());
    let meta = single_node_meta(engine.id(), url)?;
    let meta: Vec<_> = meta.iter().map(|(name, value)| (&**name, &**value)).collect();
    engine.set_stamp(engine.position().stamp, &meta).map_err(other)?;
    engine.bootstrap_cluster(engine.id(), engine.id()).map_err(other)
}

/// Makes what one node of a cluster has, which no process uses, the beginning of a new cluster: for when a majority of the others is lost for
/// good. `url` is where others will reach it; without it, where they did. After a failure it can be run again. Blocks.
///
/// # Errors
/// See [`OpenError`].
pub fn recover_cluster(config: &EmbeddedConfig, url: Option<&str>) -> Result<(), OpenError> {
    require_existing_store(config)?;
    let missing_log = if mutant::is("recover-cannot-be-repeated") {
        MissingLog::Fail
    } else {
        MissingLog::UseStoredData
    };
    let (engine, OpenedLog { log, raft_log, .. }) = open_cluster_engine(config, missing_log)?;
    let old_node_id = node_id(engine.id())?;
    let other = |error: EngineError| OpenError::Other(error.to_string());
    let (engine, id) =
        (Arc::new(engine), new_id().map_err(|error| OpenError::Other(error.to_string()))?);
    let replica: Arc<dyn Replica> = Arc::clone(&engine) as _;
    let state =
        StateMachine::new(Arc::clone(&replica), Arc::clone(&log.feed), Arc::clone(&log.proposals))
            .map_err(other)?;
    catch_up(&*replica, &raft_log, &state, u64::MAX)?;
    let url = url.map(str::to_owned).or_else(|| own_url(&state, old_node_id));
    let url = url.ok_or_else(|| OpenError::Other("it was never a part of a cluster".into()))?;
    let origin = cluster_name(log.feed.end().store);
    convert_to_single_node_cluster(&*replica, single_node_meta(&id, &url)?, &config.data_dir)?;
    engine.bootstrap_cluster(&id, &origin).map_err(|error| {
        OpenError::Other(format!("{error}; mend that, and run `kvstore cluster recover` again"))
    })
}

/// Checks the Raft log of a stopped node and returns the number of its entries. Pass this function to `check_embedded`.
///
/// # Errors
/// The log is damaged, cannot be read, or starts after `applied`.
pub fn check_log(dir: &Path, identity: &str, applied: RecordId) -> std::io::Result<u64> {
    check(dir, identity, entry_id(applied).as_ref())
}

/// A cluster begins with what is there, and not with nothing.
fn require_existing_store(config: &EmbeddedConfig) -> Result<(), OpenError> {
    let (path, exists) = (config.data_dir.clone(), config.data_dir.join("IDENTITY").exists());
    if exists {
        Ok(())
    } else {
        Err(OpenError::Unusable { path, reason: "there is no store in it".into() })
    }
}
