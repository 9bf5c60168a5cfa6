//! Chooses the parameters of each round: how full the disk is, the free-space threshold, and how
//! the server is terminated.

use crate::filler::FreeSpace;

/// The parameters of one round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct DiskPressurePlan {
    pub(super) free_space: FreeSpace,
    /// The server's free-space threshold. If it is zero, puts are accepted until the disk is
    /// actually full.
    pub(super) threshold_mib: u32,
    pub(super) termination: ServerExit,
    /// Whether the server is also terminated and restarted while the disk is full.
    pub(super) restarts_while_full: bool,
}

/// How the server is terminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ServerExit {
    /// SIGKILL.
    Kill,
    /// SIGTERM.
    Shutdown,
    PowerCut,
}

impl DiskPressurePlan {
    /// Returns the plan for a zero-based round number. The cycle lengths are chosen so that every
    /// combination occurs within 120 rounds.
    pub(super) const fn for_round(round: u32) -> DiskPressurePlan {
        DiskPressurePlan {
            free_space: match round % 4 {
                // Less than the amount by which the log preallocates its file in one step.
                0 => FreeSpace::Bytes(300 << 10),
                1 => FreeSpace::Bytes(0),
                // Enough for the log, but not for an SST file.
                2 => FreeSpace::Bytes(6 << 20),
                _ => FreeSpace::NoInodes,
            },
            // Shift the pattern every four rounds, so that each fill level is combined with both
            // thresholds.
            threshold_mib: if (round + round / 4).is_multiple_of(2) { 0 } else { 16 },
            termination: match round % 5 {
                1 => ServerExit::Shutdown,
                3 => ServerExit::PowerCut,
                _ => ServerExit::Kill,
            },
            restarts_while_full: round.is_multiple_of(3),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn distinct<T: Eq + std::hash::Hash>(rounds: u32, part: fn(DiskPressurePlan) -> T) -> usize {
        (0..rounds)
            .map(|round| part(DiskPressurePlan::for_round(round)))
            .collect::<HashSet<T>>()
            .len()
    }

    #[test]
    fn short_run_covers_every_parameter_value() {
        assert_eq!(distinct(4, |plan| plan.free_space), 4);
        assert_eq!(distinct(4, |plan| plan.threshold_mib), 2);
        assert_eq!(distinct(4, |plan| plan.termination), 3);
        assert_eq!(distinct(4, |plan| plan.restarts_while_full), 2);
    }

    #[test]
    fn every_combination_occurs_within_120_rounds() {
        assert_eq!(distinct(120, |plan| plan), 4 * 2 * 3 * 2);
    }
}
