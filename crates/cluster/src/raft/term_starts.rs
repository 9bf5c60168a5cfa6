//! Stores the index of the first entry of each recent term in the engine metadata, so that
//! `divergence/fork.rs` can look up the term of a purged entry.
//!
//! The list is stored as LEB128 pairs of term and index. The first kvstore version that supported
//! clusters did not maintain it, so the list may lack the terms in which the node ran that version.
//! When a new term starts, the list is therefore cleared unless it ends with the previous entry's
//! term.

use kvstore_embedded::replication::Replica;
use kvstore_storage::EngineError;
use kvstore_types::encoding::{Reader as _, Writer as _};

use crate::raft_types::LogId;

const META_NAME: &str = "term-starts";
const TERMS_MAX: usize = 1_024;

/// The first entry of a term.
struct TermStart {
    term: u64,
    index: u64,
}

fn load(replica: &dyn Replica) -> Result<Vec<TermStart>, EngineError> {
    // The list is absent until the first term starts.
    let stored = replica.meta(META_NAME)?.unwrap_or_default();

    let mut rest = &stored[..];
    let mut starts = Vec::new();
    while !rest.is_empty() {
        starts.push(TermStart { term: rest.take_varint()?, index: rest.take_varint()? });
    }
    Ok(starts)
}

/// Returns the metadata name and value to store with the entry `next`, if that entry starts a new
/// term.
pub(crate) fn meta_update_for(
    replica: &dyn Replica,
    next: &LogId,
) -> Result<Option<(String, Vec<u8>)>, EngineError> {
    // The engine calls a term an incarnation.
    let previous_term = replica.applied().incarnation;
    let term = next.leader_id.term;
    if previous_term == term {
        return Ok(None);
    }

    let mut starts = load(replica)?;
    if starts.last().is_some_and(|last| last.term != previous_term) {
        starts.clear();
    }
    starts.push(TermStart { term, index: next.index });

    let excess = starts.len().saturating_sub(TERMS_MAX);
    let mut stored = Vec::new();
    for start in starts.iter().skip(excess) {
        stored.put_varint(start.term);
        stored.put_varint(start.index);
    }
    Ok(Some((META_NAME.to_owned(), stored)))
}

/// Returns the term of an applied entry, or `None` if the entry precedes the oldest stored term or
/// the list cannot be read.
pub(crate) fn term_of(replica: &dyn Replica, index: u64) -> Option<u64> {
    let starts = load(replica).ok()?;
    starts.iter().rfind(|start| start.index <= index).map(|start| start.term)
}
