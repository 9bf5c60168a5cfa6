//! Reports whether a store accepts writes and, if not, why and how to fix it.

use kvstore_storage::StoreState;

use crate::{
    commit::committer::Committer, disk::free_space::WriteAvailability, engine::Engine,
    limits::WRITE_STALL_SECONDS,
};

pub(crate) struct WriteState {
    pub(crate) state: StoreState,
    /// Why the store rejects writes although it still serves reads, and how to fix that.
    pub(crate) problem: Option<String>,
}

impl WriteState {
    const fn rejecting(state: StoreState, problem: String) -> Self {
        Self { state, problem: Some(problem) }
    }
}

/// Returns the current write state. Never waits for a write.
pub(crate) fn write_state<E: Engine>(engine: &E, committer: &Committer) -> WriteState {
    if committer.failure().is_some() {
        return WriteState { state: StoreState::Failed, problem: None };
    }
    if committer.is_stopping() {
        return WriteState { state: StoreState::Stopping, problem: None };
    }

    if committer.progress().is_stalled() {
        let problem = format!(
            "a write has been in progress for more than {WRITE_STALL_SECONDS} seconds; check the \
             disk, and in a cluster also the other nodes"
        );
        return WriteState::rejecting(StoreState::Stalled, problem);
    }

    match engine.write_availability() {
        WriteAvailability::Available => match engine.last_write_shortage() {
            None => WriteState { state: StoreState::Ready, problem: None },
            Some(shortage) => WriteState::rejecting(StoreState::DiskFull, shortage.to_string()),
        },
        WriteAvailability::Low(shortage) | WriteAvailability::Full(shortage) => {
            WriteState::rejecting(StoreState::DiskFull, shortage.to_string())
        }
        WriteAvailability::Corrupt => WriteState::rejecting(
            StoreState::Corrupt,
            format!(
                "{} is corrupt or unreadable, so the store is read-only. Intact data can still be \
                 read. Check the disk, save that data with `kvstore export --skip-unreadable`, and \
                 then restore a backup. A restart may allow writes until then",
                engine.corruption().unwrap_or_default()
            ),
        ),
    }
}
