//! Entry points: opening a cluster node, and the offline operations that create a cluster, recover
//! it, and check its Raft log.
//!
//! `bootstrap_cluster` and `recover_cluster` leave a storage engine that has data but no Raft log.
//! The next start is the *bootstrap start* (`is_bootstrap`), which begins a new log after the
//! engine's last record. On any other start of an existing node, a missing log is an error.

mod log;

use std::{path::Path, sync::Arc, time::Duration};

use kvstore_embedded::{
    EmbeddedConfig, Engine as _,
    replication::{ACCEPT_LOSS_FILE, Replica, RocksEngine, cluster_name, deliberate_bug, new_id},
};
use kvstore_storage::{Clock, OpenError, RecordId, Store};

use self::log::{MissingLog, OpenedLog, log_is_missing, open_log};
use crate::{
    bootstrap::{
        catch_up, convert_to_single_node_cluster, is_half_recovered, node_id, open_error, own_url,
        single_node_meta,
    },
    node::store::{ClusterStore, MembershipSettings, PeerAcceptor},
    raft::{raft_log::check, state_machine::StateMachine, timing::RaftTiming},
    raft_types::entry_id,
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

    // `applied` is the last record in the storage engine. If there is one although the Raft log
    // has just been created, this is either the bootstrap start or the log was lost.
    if let Some(last) = entry_id(applied)
        && raft_log.is_new()
    {
        // Without its log, the node has forgotten its vote and the entries that it acknowledged.
        if !is_bootstrap {
            return Err(log_is_missing(&config.data_dir));
        }
        raft_log.start_after(last, id);
    }

    let timing = RaftTiming { election: election_timeout };
    let started = ClusterStore::start(id, Arc::new(engine), log, config, membership, clock, timing);
    let (store, accept) = started.map_err(|error| error.downcast().unwrap_or_else(open_error))?;
    Ok((store, accept))
}

fn open_cluster_engine(
    config: &EmbeddedConfig,
    missing_log: MissingLog,
) -> Result<(RocksEngine, OpenedLog), OpenError> {
    // The engine opens its log through a callback, so the callback leaves the log's parts here.
    let mut opened = None;
    let engine = RocksEngine::open_cluster_node(config, &mut |params| {
        let parts = open_log(config, &params, missing_log)?;
        let log = Arc::clone(&parts.log);
        opened = Some(parts);
        Ok(log)
    })?;

    let opened = opened.ok_or_else(|| OpenError::Other("the Raft log was not opened".into()))?;
    Ok((engine, opened))
}

/// Converts the data of a stopped standalone node into the first node of a cluster. That node is
/// the only member until others are added, and they reach it at `url`. Blocks.
///
/// # Errors
/// See [`OpenError`].
pub fn bootstrap_cluster(config: &EmbeddedConfig, url: &str) -> Result<(), OpenError> {
    require_existing_store(config)?;
    let engine = RocksEngine::open(config)?;

    let meta = single_node_meta(engine.id(), url)?;
    let meta: Vec<_> = meta.iter().map(|(name, value)| (&**name, &**value)).collect();
    // This only stores `meta`, because the timestamp is set to its current value.
    engine.set_stamp(engine.position().stamp, &meta).map_err(open_error)?;

    // The node keeps its ID, which is also the name under which it has been archived so far.
    engine.bootstrap_cluster(engine.id(), engine.id()).map_err(open_error)
}

/// Creates a new single-node cluster from the data of a stopped cluster node, after a permanent
/// loss of quorum. Other nodes will reach it at `url`, which defaults to its previous URL. This can
/// be retried after a failure. Blocks.
///
/// # Errors
/// See [`OpenError`].
pub fn recover_cluster(config: &EmbeddedConfig, url: Option<&str>) -> Result<(), OpenError> {
    require_existing_store(config)?;
    // An interrupted recovery may have left no Raft log.
    let missing_log = if deliberate_bug::is_enabled("recover-cannot-be-repeated") {
        MissingLog::Fail
    } else {
        MissingLog::UseStoredData
    };
    let (engine, OpenedLog { log, raft_log, .. }) = open_cluster_engine(config, missing_log)?;
    let engine = Arc::new(engine);

    let old_node_id = node_id(engine.id())?;
    let id = new_id().map_err(open_error)?;

    let replica: Arc<dyn Replica> = Arc::clone(&engine) as _;
    let state =
        StateMachine::new(Arc::clone(&replica), Arc::clone(&log.feed), Arc::clone(&log.proposals))
            .map_err(open_error)?;
    // Apply the whole log, including the entries that are not known to be committed.
    catch_up(&*replica, &raft_log, &state, u64::MAX)?;

    let Some(url) = url.map(str::to_owned).or_else(|| own_url(&state, old_node_id)) else {
        return Err(OpenError::Other("this node has never been a member of a cluster".into()));
    };

    // `origin` is the name under which the old cluster has been archived.
    let origin = cluster_name(log.feed.end().store);
    let meta = single_node_meta(&id, &url)?;
    convert_to_single_node_cluster(&*replica, meta, &config.data_dir)?;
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
    if config.data_dir.join("IDENTITY").exists() {
        return Ok(());
    }

    let path = config.data_dir.clone();
    Err(OpenError::Unusable { path, reason: "it does not contain a store".into() })
}
