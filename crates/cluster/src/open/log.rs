//! Opens the Raft log of a cluster node. The storage engine calls this through `open/mod.rs` while
//! it is being opened.

use std::{path::Path, sync::Arc};

use kvstore_embedded::{
    ChangeFeed, EmbeddedConfig,
    replication::{OpenLogParams, RAFT_DIR, StoredHighWaterMark, has_served},
};
use kvstore_storage::{OpenError, RecordId};
use kvstore_types::FeedCursor;

use crate::{
    raft::{quorum_log::QuorumLog, raft_log::RaftLog},
    raft_types::entry_id,
};

/// Advice for a node whose Raft log is missing or corrupt.
const LOST_LOG_ADVICE: &str = "If the other nodes are serving without this one, move its data \
    directory away, start it with an empty one, and run `kvstore cluster replace`. Never restore \
    a member's disk from an older image. If this is the last node or `kvstore cluster recover` \
    failed, keep the directory, move any remains of raft/ out of it, and run `kvstore cluster \
    recover`, which continues from the data in the storage engine";

/// What to do if a cluster node's Raft log is missing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingLog {
    Fail,
    UseStoredData,
}

/// The log state that is opened together with a cluster node's engine.
pub(super) struct OpenedLog {
    pub(super) log: Arc<QuorumLog>,
    pub(super) raft_log: RaftLog,
    /// The last record in the storage engine.
    pub(super) applied: RecordId,
    /// Whether this is the first start after the data was converted into a new cluster.
    pub(super) is_bootstrap: bool,
}

pub(super) fn open_log(
    config: &EmbeddedConfig,
    params: &OpenLogParams<'_>,
    missing_log: MissingLog,
) -> Result<OpenedLog, OpenError> {
    check_log_exists(params, missing_log)?;

    let raft_log = open_raft_log(config, params)?;
    let feed = open_change_feed(config, &raft_log, params.applied);
    let log = Arc::new(QuorumLog::new(feed, raft_log.clone(), Arc::default()));
    Ok(OpenedLog { log, raft_log, applied: params.applied, is_bootstrap: params.is_bootstrap })
}

fn check_log_exists(params: &OpenLogParams<'_>, missing_log: MissingLog) -> Result<(), OpenError> {
    let OpenLogParams { root, identity, applied, is_bootstrap } = *params;

    // The first startup creates the log and its high-water mark before it writes `CURRENT`, the file
    // that names the database directory, so both must exist. Even a node with an empty storage
    // engine may have voted or acknowledged entries.
    let has_started = root.join("CURRENT").exists() || has_served(root);
    let dir = root.join(RAFT_DIR);
    let has_mark = StoredHighWaterMark::read(&dir, identity, &dir).is_ok();
    let is_missing = !is_bootstrap && has_started && !has_mark;
    let can_use_stored_data = missing_log == MissingLog::UseStoredData && applied.number > 0;
    if is_missing && !can_use_stored_data {
        return Err(log_is_missing(root));
    }
    Ok(())
}

pub(super) fn log_is_missing(root: &Path) -> OpenError {
    OpenError::Incomplete(format!(
        "the Raft log in {} is missing or incomplete. Nothing was changed. {LOST_LOG_ADVICE}",
        root.join(RAFT_DIR).display()
    ))
}

fn open_raft_log(
    config: &EmbeddedConfig,
    params: &OpenLogParams<'_>,
) -> Result<RaftLog, OpenError> {
    let dir = params.root.join(RAFT_DIR);
    let applied = entry_id(params.applied);

    let opened = RaftLog::open(&dir, params.identity, applied.as_ref(), config.memory);
    opened.map_err(|error| match error.kind() {
        std::io::ErrorKind::InvalidData => OpenError::Corrupt(format!(
            "the Raft log in {}: {error}. Nothing was changed. {LOST_LOG_ADVICE}",
            dir.display()
        )),
        _ => OpenError::Other(format!("the Raft log cannot be opened: {error}")),
    })
}

/// Creates a change feed that reads `raft_log` and ends at the record `applied`.
fn open_change_feed(
    config: &EmbeddedConfig,
    raft_log: &RaftLog,
    applied: RecordId,
) -> Arc<ChangeFeed> {
    let end =
        FeedCursor { record: applied.number, run: applied.incarnation, ..FeedCursor::default() };
    let budget = config.budget.sub_budget(config.budget.limit() / 2);
    Arc::new(ChangeFeed::new(Arc::new(raft_log.clone()), end, budget))
}
