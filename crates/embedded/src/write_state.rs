//! `WriteState`: whether a store takes writes, and if not, why and what to do.

use kvstore_storage::StoreState;

use crate::{
    commit::committer::Committer,
    engine::{Engine, WriteAvailability},
    limits::WRITE_STALL_SECONDS,
};

pub(crate) struct WriteState {
    pub(crate) state: StoreState,
    /// Why it refuses writes though it reads, and what to do.
    pub(crate) problem: Option<String>,
}

/// Whether a committer over an engine takes writes. Never waits for one.
pub(crate) fn write_state<E: Engine>(engine: &E, committer: &Committer) -> WriteState {
    let rejecting = |state, problem| WriteState { state, problem: Some(problem) };
    if committer.failure().is_some() {
        return WriteState { state: StoreState::Failed, problem: None };
    }
    if committer.is_stopping() {
        return WriteState { state: StoreState::Stopping, problem: None };
    }
    if committer.progress().is_stalled() {
        let problem = format!(
            "a write has been under way for more than {WRITE_STALL_SECONDS} seconds; look at the disk"
        );
        return rejecting(StoreState::Stalled, problem);
    }
    match engine.write_availability() {
        WriteAvailability::Available => match engine.last_write_shortage() {
            None => WriteState { state: StoreState::Ready, problem: None },
            Some(shortage) => rejecting(StoreState::DiskFull, shortage.to_string()),
        },
        WriteAvailability::Low(shortage) | WriteAvailability::Full(shortage) => {
            rejecting(StoreState::DiskFull, shortage.to_string())
        }
        WriteAvailability::Corrupt => rejecting(
            StoreState::Corrupt,
            format!(
                "{} is damaged or can't be read, so nothing is written any more; what is sound is read. Look at the disk, and restore a backup \
                 or, in a cluster, replace this node",
                engine.corruption().unwrap_or_default()
            ),
        ),
    }
}
