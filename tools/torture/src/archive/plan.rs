//! Plans the rounds of the archive test. Each round has a scenario and a way of terminating the
//! server.

use rand::seq::SliceRandom as _;

use super::storage::StorageCondition;
use crate::random;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ArchiveRound {
    pub(super) scenario: ArchiveScenario,
    pub(super) termination: Termination,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ArchiveScenario {
    /// The storage stays in this condition until the server has terminated and started again.
    Storage(StorageCondition),
    /// No fault is injected, and `--archive-every` has its default value.
    DefaultUploadInterval,
    /// The storage is unavailable for longer than the maximum backoff, and then recovers.
    LongOutage,
    /// The storage is unavailable while clients write more than the server's disk can hold, and
    /// then recovers.
    DiskFills,
    /// All objects are deleted from the archive while clients write.
    Emptied,
    /// The server restarts on an older copy of its data directory.
    RolledBack,
    /// A restored server and the original one write to the archive at the same time.
    Overlap,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Termination {
    Kill,
    PowerCut,
    Shutdown,
    /// The server is killed and its data directory is deleted. The restored store continues to use
    /// the same archive location.
    MachineLost,
}

/// Returns `count` rounds. The plan repeats a list of rounds and shuffles it each time. The list
/// has one round for every combination of storage condition and termination, and one for each of
/// the six other scenarios, which take longer.
pub(super) fn plan(count: u32) -> impl Iterator<Item = ArchiveRound> {
    let shuffled = || {
        let terminations = [
            Termination::Kill,
            Termination::PowerCut,
            Termination::Shutdown,
            Termination::MachineLost,
        ];
        let conditions = [
            StorageCondition::Healthy,
            StorageCondition::Flaky,
            StorageCondition::Unavailable,
            StorageCondition::Full,
        ];
        let short = conditions.into_iter().flat_map(|condition| {
            terminations.map(|termination| (ArchiveScenario::Storage(condition), termination))
        });
        let long = [
            (ArchiveScenario::DefaultUploadInterval, Termination::MachineLost),
            (ArchiveScenario::LongOutage, Termination::Kill),
            (ArchiveScenario::DiskFills, Termination::PowerCut),
            (ArchiveScenario::Emptied, Termination::MachineLost),
            (ArchiveScenario::RolledBack, Termination::Kill),
            (ArchiveScenario::Overlap, Termination::Shutdown),
        ];
        let mut rounds: Vec<_> = short
            .chain(long)
            .map(|(scenario, termination)| ArchiveRound { scenario, termination })
            .collect();
        rounds.shuffle(&mut random::rng());
        rounds
    };
    std::iter::repeat_with(shuffled).flatten().take(count as usize)
}
