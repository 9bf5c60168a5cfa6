//! Entry points: opening a cluster node, and the offline operations that create a cluster, recover
//! it, and check its Raft log.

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
        timing::RaftTiming,
    },
    store::{ClusterStore, MembershipSettings, PeerAcceptor},
};

/// The default election timeout of a cluster.
pub const ELECTION_TIMEOUT_MS_DEFAULT: u64 = 1_000;

/// Opens or creates a cluster node in a data directory. Returns the store and the handler for
/// incoming peer connections. Blocks while the log is read.
///
/// # Errors
/// See [`OpenError`].
pub fn open_cluster(
    config: &EmbeddedConfig,
    clock: Arc<dyn Clock>,
    membership: MembershipSettings,
) -> Result<(Arc<dyn Store>, PeerAcceptor), OpenError> {
    open_cluster_with_timeout(
        config,
        clock,
        membership,
        Duration::from_millis(ELECTION_TIMEOUT_MS_DEFAULT),
    )
}

/// Like [`open_cluster`], but with a custom election timeout.
///
/// # Errors
/// See [`OpenError`].
pub fn open_cluster_with_timeout(
    config: &EmbeddedConfig,
    clock: Arc<dyn Clock>,
    membership: MembershipSettings,
    election_timeout: Duration,
) -> Result<(Arc<dyn Store>, PeerAcceptor), OpenError> {
    if config.data_dir.join(ACCEPT_LOSS_FILE).exists() {
        tracing::warn!(
            "ignoring ACCEPT_LOSS, which applies only to standalone nodes. A cluster node that \
             has lost data must be replaced"
        );
    }

    let (engine, OpenedLog { log, raft_log, applied, is_bootstrap }) =
        open_cluster_engine(config, MissingLog::Fail)?;
    let id = node_id(engine.id())?;
    if is_half_recovered(&engine, id) {
        return Err(OpenError::Incomplete(
            "an earlier `kvstore cluster recover` did not finish; run it again".into(),
        ));
    }
    match entry_id(applied).filter(|_| raft_log.is_new()) {
        Some(last) if is_bootstrap => raft_log.start_after(last, id),
        // Without its log, the node has forgotten its vote and the entries that it acknowledged.
        Some(_) => return Err(log_is_missing(&config.data_dir)),
        None => {}
    }
    let started = ClusterStore::start(
        id,
        (Arc::new(engine), log),
        config,
        membership,
        clock,
        RaftTiming { election: election_timeout },
    );
    let (store, accept) = started.map_err(|error| {
        error.downcast().unwrap_or_else(|error| OpenError::Other(error.to_string()))
    })?;
    Ok((store, accept))
}

/// Advice for a node whose Raft log is missing or corrupt.
const LOST_LOG_ADVICE: &str = "If the other nodes are serving without this one, move its data \
    directory away, start it with an empty one, and run `kvstore cluster replace`. Never restore \
    a member's disk from an older image. If this is the last node or `kvstore cluster recover` \
    failed, keep the directory, move any remains of raft/ out of it, and run `kvstore cluster \
    recover`, which continues from the data in the storage engine";

/// What to do if a cluster node's Raft log is missing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MissingLog {
    Fail,
    UseStoredData,
}

/// The log state that is opened together with a cluster node's engine.
struct OpenedLog {
    log: Arc<QuorumLog>,
    raft_log: RaftLog,
    applied: RecordId,
    is_bootstrap: bool,
}

fn log_is_missing(root: &Path) -> OpenError {
    OpenError::Incomplete(format!(
        "the Raft log in {} is missing. Nothing was changed. {LOST_LOG_ADVICE}",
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
            // The first startup creates the log before it writes `CURRENT`, so the log must exist.
            // Even a node with an empty storage engine may have voted or acknowledged entries.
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
                    "the Raft log in {}: {error}. Nothing was changed. {LOST_LOG_ADVICE}",
                    root.join(RAFT_DIR).display()
                )),
                _ => OpenError::Other(format!("the Raft log cannot be opened: {error}")),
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
    Ok((engine, opened.ok_or_else(|| OpenError::Other("the Raft log was not opened".into()))?))
}

/// Converts the data of a stopped standalone node into the first node of a cluster. That node is
/// the only member until others are added, and they reach it at `url`. Blocks.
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

/// Creates a new single-node cluster from the data of a stopped cluster node, after a permanent
/// loss of quorum. Other nodes will reach it at `url`, which defaults to its previous URL. This can
/// be retried after a failure. Blocks.
///
/// # Errors
/// See [`OpenError`].
pub fn recover_cluster(config: &EmbeddedConfig, url: Option<&str>) -> Result<(), OpenError> {
    require_existing_store(config)?;
    let missing_log = if mutant::is_enabled("recover-cannot-be-repeated") {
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
    let url = url
        .ok_or_else(|| OpenError::Other("this node has never been a member of a cluster".into()))?;
    let origin = cluster_name(log.feed.end().store);
    convert_to_single_node_cluster(&*replica, single_node_meta(&id, &url)?, &config.data_dir)?;
    engine.bootstrap_cluster(&id, &origin).map_err(|error| {
        OpenError::Other(format!(
            "{error}; fix the problem and run `kvstore cluster recover` again"
        ))
    })
}

/// Checks the Raft log of a stopped node and returns the number of its entries. Pass this function
/// to `check_embedded`.
///
/// # Errors
/// The log is corrupt, cannot be read, or starts after `applied`.
pub fn check_log(dir: &Path, identity: &str, applied: RecordId) -> std::io::Result<u64> {
    check(dir, identity, entry_id(applied).as_ref())
}

/// Fails unless the directory contains a store, because these operations must not create an empty
/// one.
fn require_existing_store(config: &EmbeddedConfig) -> Result<(), OpenError> {
    let (path, exists) = (config.data_dir.clone(), config.data_dir.join("IDENTITY").exists());
    if exists {
        Ok(())
    } else {
        Err(OpenError::Unusable { path, reason: "it does not contain a store".into() })
    }
}
