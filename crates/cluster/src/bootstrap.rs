//! Bootstraps a cluster from the data of one node, which is either a standalone node or the
//! survivor of a cluster that has lost its quorum.
//!
//! This module provides the steps, and `open/mod.rs` calls them. `kvstore cluster recover` proceeds
//! in this order:
//!
//! 1. `catch_up` applies the old Raft log to the storage engine.
//! 2. `convert_to_single_node_cluster` stores a membership that lists only a new node ID, and moves
//!    the old log aside.
//! 3. The caller writes the new ID to the data directory's identity file.
//!
//! After an interruption between steps 2 and 3, the node still has its old ID, which the stored
//! membership does not list. Such a node is *half recovered*, and `recover` must be run again.

use std::{collections::BTreeMap, fs, io, path::Path};

use kvstore_embedded::replication::{Replica, deliberate_bug, unused_revision};
use kvstore_storage::{Clock as _, OpenError, RecordId, SystemClock};
use openraft::BasicNode;

use crate::{
    raft::{
        raft_log::{RaftLog, is_purged},
        state_machine::StateMachine,
    },
    raft_types::{
        Membership, StoredMembership,
        codec::{
            CLUSTER_NUMBER_META_KEY, MEMBERSHIP_META_KEY, cluster_number, decode_stored_membership,
            encode_stored_membership,
        },
    },
};

/// Returns the Raft node ID, which is the first half of the data directory's identity.
pub(crate) fn node_id(identity: &str) -> Result<u64, OpenError> {
    let id = identity.get(..16).and_then(|half| u64::from_str_radix(half, 16).ok());
    id.ok_or_else(|| {
        OpenError::Other("the data directory's identity is not a hexadecimal number".into())
    })
}

pub(crate) fn open_error(error: impl std::fmt::Display) -> OpenError {
    OpenError::Other(error.to_string())
}

/// The cluster metadata that an engine stores, as pairs of names and values.
pub(crate) type ClusterMeta = Vec<(String, Vec<u8>)>;

/// Returns the metadata for a new cluster whose only member is this node.
pub(crate) fn single_node_meta(identity: &str, url: &str) -> Result<ClusterMeta, OpenError> {
    let id = node_id(identity)?;
    let nodes = BTreeMap::from([(id, BasicNode::new(url))]);
    let membership = Membership::new(vec![[id].into()], nodes).map_err(open_error)?;

    let membership = encode_stored_membership(&StoredMembership::new(None, membership));
    let number = cluster_number(std::iter::once(id)).to_be_bytes().to_vec();
    Ok(vec![
        (MEMBERSHIP_META_KEY.to_owned(), membership),
        (CLUSTER_NUMBER_META_KEY.to_owned(), number),
    ])
}

/// Advice for a member that has a gap between its storage engine and the start of its log.
const LOG_GAP_ADVICE: &str = "Never restore a member's disk, or any part of it, from an older \
    copy. If the other nodes can serve without this one, empty its data directory, start it, and \
    replace it with `kvstore cluster replace`. If they cannot, leave the directory unchanged";
/// Advice for the same situation if no other member is known.
const LOG_GAP_ADVICE_SINGLE_NODE: &str = "According to its database, this is the only node of its \
    cluster, so leave its data directory unchanged. Put back the database directory (db-*) that \
    belongs to this log, or restore a backup into a new directory. Never restore part of a \
    member's disk from an older copy";

/// Applies the entries of the Raft log whose index is less than `end`, one chunk at a time.
///
/// # Errors
/// Returns [`OpenError::Incomplete`] if there is a gap between the storage engine and the start of
/// the log.
pub(crate) fn catch_up(
    replica: &dyn Replica,
    log: &RaftLog,
    state: &StateMachine,
    end: u64,
) -> Result<(), OpenError> {
    loop {
        // Read the log even if no entry is known to be committed, because the read detects a gap.
        let unapplied = replica.applied().number..u64::MAX;
        let mut chunk = log.read_chunk(unapplied).map_err(|error| read_error(&error, state))?;
        chunk.retain(|entry| entry.log_id.index < end);
        if chunk.is_empty() || state.diverged_at().is_some() {
            return Ok(());
        }

        state.apply_all(&chunk).map_err(open_error)?;
    }
}

/// Converts the error of a log read, and adds advice if the cause is a gap before the log.
fn read_error(error: &io::Error, state: &StateMachine) -> OpenError {
    if !is_purged(error) {
        return open_error(error);
    }

    let is_only_voter = state.membership().voter_ids().count() == 1;
    let advice = if is_only_voter { LOG_GAP_ADVICE_SINGLE_NODE } else { LOG_GAP_ADVICE };
    OpenError::Incomplete(format!(
        "this node's database is older than its log, so some data is missing: {error}. {advice}"
    ))
}

/// Returns this node's URL from its stored membership. A failed `recover` can leave a single-node
/// membership that lists this node under a different ID. That membership was not created by a log
/// entry, so its `log_id` is `None`. Any such membership lists only this node, so its URL is
/// returned even if `id` does not match.
pub(crate) fn own_url(state: &StateMachine, id: u64) -> Option<String> {
    let members = state.membership();
    let is_single_node_conversion = members.log_id().is_none();
    let own_entry = members.nodes().find(|(member, _)| **member == id || is_single_node_conversion);
    own_entry.map(|(_, node)| node.addr.clone())
}

/// Returns whether a `recover` updated the storage engine but was interrupted before it assigned
/// the node its new ID.
pub(crate) fn is_half_recovered(replica: &dyn Replica, id: u64) -> bool {
    let Ok(Some(stored)) = replica.meta(MEMBERSHIP_META_KEY) else { return false };
    let Ok(members) = decode_stored_membership(&stored) else { return false };

    // `recover` stores a membership without a log ID, and that membership lists only the new ID.
    members.log_id().is_none() && members.get_node(&id).is_none()
}

/// Converts the node into a single-node cluster, and quarantines the old Raft log once the storage
/// engine no longer needs it. This can be retried after a failure.
pub(crate) fn convert_to_single_node_cluster(
    replica: &dyn Replica,
    meta: ClusterMeta,
    root: &Path,
) -> Result<(), OpenError> {
    let last_applied = replica.applied();
    let record_id = RecordId { number: last_applied.number + 1, ..last_applied };
    let mut record = replica.noop_record();
    record.meta.extend(meta);

    // Skip a large range of revisions, because the lost nodes may have issued later revisions that
    // clients still hold.
    if !deliberate_bug::is_enabled("recovers-without-a-skip") {
        let now = SystemClock::default().now();
        record.position.revision = unused_revision(record.position.revision, now);
    }

    replica.apply_next(record_id, &record).map_err(open_error)?;
    replica.flush().map_err(open_error)?;

    // A flush reports success even if the disk is full.
    if replica.persisted().map_err(open_error)?.number < record_id.number {
        return Err(OpenError::DiskFull(
            "the database could not be written; free up disk space and run `kvstore cluster \
             recover` again"
                .into(),
        ));
    }

    quarantine_log(root)
}

/// Moves the Raft log into the directory `damaged`, under a random name.
fn quarantine_log(root: &Path) -> Result<(), OpenError> {
    let quarantine_dir = root.join("damaged");
    fs::create_dir_all(&quarantine_dir).map_err(open_error)?;
    let name = format!("raft-{:016x}", getrandom::u64().map_err(open_error)?);
    fs::rename(root.join("raft"), quarantine_dir.join(name)).map_err(open_error)
}
