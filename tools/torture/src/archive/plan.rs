//! The rounds of the archive's test: which trouble each has, and how it ends.

use rand::seq::SliceRandom as _;

use super::storage::StorageCondition;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ArchiveRound {
    pub(super) scenario: ArchiveScenario,
    pub(super) termination: Termination,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ArchiveScenario {
    /// The storage is like this until after the end, and through the next start.
    Storage(StorageCondition),
    /// None, and `--archive-every` has its default.
    DefaultLag,
    /// The storage is away for longer than the longest backoff, and comes back.
    LongOutage,
    /// The storage is away while more is written than the server's disk can hold, and comes back.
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
    /// The server is killed and its directory deleted. The restored store goes on in the same place.
    MachineLost,
}

/// Every condition with every ending, and six long rounds, in a random order; then the same again.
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
            (ArchiveScenario::DefaultLag, Termination::MachineLost),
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
        rounds.shuffle(&mut rand::rng());
        rounds
    };
    std::iter::repeat_with(shuffled).flatten().take(count as usize)
}
