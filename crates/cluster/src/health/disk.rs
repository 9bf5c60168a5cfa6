//! Judges this node's disk, for health reports and for the choice of a leader.

use std::time::Duration;

use kvstore_embedded::{
    WriteAvailability,
    replication::{CommitLog as _, Replica},
};
use kvstore_storage::{StoreState, limits::RESERVE_FREE_BYTES_MIN};

use crate::{
    raft::{quorum_log::QuorumLog, timing::RaftTiming},
    transport::node_status::LeaderEligibility,
};

/// The condition of this node's disk.
pub(super) struct DiskHealth {
    pub(super) state: StoreState,
    pub(super) eligibility: LeaderEligibility,
    pub(super) problem: Option<String>,
}

impl DiskHealth {
    /// Returns the most severe condition of the disk.
    pub(super) fn check<E: Replica>(engine: &E, log: &QuorumLog, timing: RaftTiming) -> Self {
        use LeaderEligibility::{BelowReserve, CannotWrite, Eligible, Impaired};

        let delay = log.raft_log.sync_delay();
        let slow = timing
            .problem(Duration::ZERO, delay)
            .map(|problem| format!("check the disk: {problem}"));

        let availability = engine.write_availability();
        let last_write_shortage = engine.last_write_shortage();
        if matches!(availability, WriteAvailability::Corrupt) {
            let advice = "is corrupt or unreadable; check the disk and replace this node";
            let problem = Some(format!("{} {advice}", engine.corruption().unwrap_or_default()));
            return Self { state: StoreState::Corrupt, eligibility: CannotWrite, problem };
        }

        // In these three cases, a write is waiting for space or has failed for lack of space.
        if let WriteAvailability::Full(shortage) = &availability {
            return Self::full(CannotWrite, shortage.to_string());
        }
        if let Some(shortage) = last_write_shortage {
            return Self::full(CannotWrite, shortage.to_string());
        }
        if !log.has_space() {
            let problem = "no disk space for the Raft log; free up disk space";
            return Self::full(CannotWrite, problem.to_owned());
        }

        // Low space only rejects new data. The node can still append to its log and commit deletes.
        if let WriteAvailability::Low(shortage) = availability {
            // Below the reserve, even the writes that keep queue workers running are rejected.
            let is_below_reserve = engine.free_bytes() < RESERVE_FREE_BYTES_MIN;
            let eligibility = if is_below_reserve { BelowReserve } else { Impaired };
            return Self::full(eligibility, shortage.to_string());
        }

        if delay >= timing.stall() {
            Self { state: StoreState::Stalled, eligibility: CannotWrite, problem: slow }
        } else {
            Self { state: StoreState::Ready, eligibility: Eligible, problem: slow }
        }
    }

    const fn full(eligibility: LeaderEligibility, problem: String) -> Self {
        Self { state: StoreState::DiskFull, eligibility, problem: Some(problem) }
    }
}
