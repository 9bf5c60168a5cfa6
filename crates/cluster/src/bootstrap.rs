//! A cluster that begins with what one node has: the data of a single node, or what is left of a cluster whose majority is lost.

use std::{fs, path::Path};

use kvstore_embedded::replication::{RESTORED_REVISIONS_SKIPPED, Replica, mutant};
use kvstore_storage::{OpenError, RecordId};
use openraft::BasicNode;

use crate::raft::{
    codec::{
        CLUSTER_NAME, MEMBERSHIP_NAME, cluster_number, decode_stored_membership,
        encode_stored_membership,
    },
    raft_log::{RaftLog, is_purged},
    raft_types::{Membership, StoredMembership},
    state_machine::StateMachine,
};

/// The number by which nodes know each other: the first half of what tells their data from all others.
pub(crate) fn node_id(identity: &str) -> Result<u64, OpenError> {
    let id = identity.get(..16).and_then(|half| u64::from_str_radix(half, 16).ok());
    id.ok_or_else(|| OpenError::Other("its identity is no number".into()))
}

fn open_error(error: impl std::fmt::Display) -> OpenError {
    OpenError::Other(error.to_string())
}

/// What an engine keeps of a cluster, by names.
pub(crate) type ClusterMeta = Vec<(String, Vec<u8>)>;

/// What an engine keeps of a cluster that begins with this node alone.
pub(crate) fn single_node_meta(identity: &str, url: &str) -> Result<ClusterMeta, OpenError> {
    let id = node_id(identity)?;
    let membership = Membership::new(
        vec![[id].into()],
        std::collections::BTreeMap::from([(id, BasicNode::new(url))]),
    );
    let membership = membership.map_err(open_error)?;
    let membership = encode_stored_membership(&StoredMembership::new(None, membership));
    let number = cluster_number(std::iter::once(id)).to_be_bytes().to_vec();
    Ok(vec![(MEMBERSHIP_NAME.to_owned(), membership), (CLUSTER_NAME.to_owned(), number)])
}

/// What to do where a member's tables end before its log begins.
const LOG_GAP_ADVICE: &str = "Never put back a member's disk, or a part of it, from an older copy. If the other nodes serve without this one, \
    empty its data directory, start it, and have it replaced (`kvstore cluster replace`). If they do not, keep the directory as it is";
/// The same where no other node is known.
const LOG_GAP_ADVICE_SINGLE_NODE: &str = "By its tables this is the only node of its cluster, so keep its data directory as it is. Bring back the \
    tables (db-*) that belong to this log, or restore a backup into a new directory. Never put back a part of a member's disk from an older copy";

/// Applies entries of a node's log up to before an index, piece by piece.
///
/// # Errors
/// [`OpenError::Incomplete`] where the tables end before the log begins.
pub(crate) fn catch_up(
    replica: &dyn Replica,
    log: &RaftLog,
    state: &StateMachine,
    end: u64,
) -> Result<(), OpenError> {
    loop {
        // Also where nothing is known to be committed: the read finds a hole.
        let mut chunk = log.read_chunk(replica.applied().number..u64::MAX).map_err(|error| {
            if !is_purged(&error) {
                return open_error(error);
            }
            let advice = if state.membership().voter_ids().count() == 1 { LOG_GAP_ADVICE_SINGLE_NODE } else { LOG_GAP_ADVICE };
            OpenError::Incomplete(format!("this node's tables are older than its log, so a part of the data is missing: {error}. {advice}"))
        })?;
        chunk.retain(|entry| entry.log_id.index < end);
        if chunk.is_empty() || state.diverged_at().is_some() {
            return Ok(());
        }
        state.apply_all(&chunk).map_err(open_error)?;
    }
}

/// The URL of a node by its own tables. After a `recover` that failed they name it by another id.
pub(crate) fn own_url(state: &StateMachine, id: u64) -> Option<String> {
    let members = state.membership();
    let own = members.nodes().find(|(member, _)| **member == id || members.log_id().is_none());
    own.map(|(_, node)| node.addr.clone())
}

/// Whether the tables are those of a `recover` that did not get to give the node its new id.
pub(crate) fn is_half_recovered(replica: &dyn Replica, id: u64) -> bool {
    let members = replica
        .meta(MEMBERSHIP_NAME)
        .ok()
        .flatten()
        .and_then(|bytes| decode_stored_membership(&bytes).ok());
    members.is_some_and(|members| members.log_id().is_none() && members.get_node(&id).is_none())
}

/// Gives such a node a cluster of its own, and sets the log aside once the tables need it no more. After a failure it can be done again.
pub(crate) fn convert_to_single_node_cluster(
    replica: &dyn Replica,
    meta: ClusterMeta,
    root: &Path,
) -> Result<(), OpenError> {
    let RecordId { number, incarnation } = replica.applied();
    let mut record = replica.noop_record();
    record.meta.extend(meta);
    // The lost nodes may have given later revisions, which clients still hold.
    if !mutant::is("recovers-without-a-skip") {
        record.position.revision.0 =
            record.position.revision.0.saturating_add(RESTORED_REVISIONS_SKIPPED);
    }
    replica
        .apply_next(RecordId { number: number + 1, incarnation }, &record)
        .map_err(open_error)?;
    replica.flush().map_err(open_error)?;
    // A flush takes a full disk for success.
    if replica.persisted().map_err(open_error)?.number <= number {
        return Err(OpenError::DiskFull(
            "the tables could not be written; make room, and run `kvstore cluster recover` again"
                .into(),
        ));
    }
    let quarantine_dir = root.join("damaged");
    fs::create_dir_all(&quarantine_dir).map_err(open_error)?;
    let name = format!("raft-{:016x}", getrandom::u64().map_err(open_error)?);
    fs::rename(root.join("raft"), quarantine_dir.join(name)).map_err(open_error)
}
