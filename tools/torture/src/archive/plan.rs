//! The rounds of the archive's test: which trouble each has, and how it ends.

use rand::seq::SliceRandom as _;

use super::storage::Condition;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Round {
    pub(super) trouble: Trouble,
    pub(super) ending: Ending,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trouble {
    /// The storage is like this until after the end, and through the next start.
    Storage(Condition),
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
pub(super) enum Ending {
    Kill,
    PowerCut,
    Stop,
    /// The server is killed and its directory deleted. The restored store goes on in the same place.
    MachineLost,
}

/// Every condition with every ending, and six long rounds, in a random order; then the same again.
pub(super) fn plan(count: u32) -> impl Iterator<Item = Round> {
    let shuffled = || {
        let endings = [Ending::Kill, Ending::PowerCut, Ending::Stop, Ending::MachineLost];
        let conditions = [Condition::Healthy, Condition::Flaky, Condition::Away, Condition::Full];
        let short = conditions
            .into_iter()
            .flat_map(|condition| endings.map(|ending| (Trouble::Storage(condition), ending)));
        let long = [
            (Trouble::DefaultLag, Ending::MachineLost),
            (Trouble::LongOutage, Ending::Kill),
            (Trouble::DiskFills, Ending::PowerCut),
            (Trouble::Emptied, Ending::MachineLost),
            (Trouble::RolledBack, Ending::Kill),
            (Trouble::Overlap, Ending::Stop),
        ];
        let mut rounds: Vec<_> =
            short.chain(long).map(|(trouble, ending)| Round { trouble, ending }).collect();
        rounds.shuffle(&mut rand::rng());
        rounds
    };
    std::iter::repeat_with(shuffled).flatten().take(count as usize)
}
