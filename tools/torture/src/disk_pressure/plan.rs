//! The faults of each round: how full the disk is, at which free-space floor, and how the server ends.

use crate::filler::Left;

/// The faults of one round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Plan {
    pub(super) left: Left,
    /// The server's free-space floor. Without one, puts go on until the disk refuses them.
    pub(super) floor_mib: u32,
    pub(super) ending: Ending,
    /// Whether the server also ends, and starts again, while the disk is full.
    pub(super) starts_full: bool,
}

/// How a server ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Ending {
    /// SIGKILL.
    Kill,
    /// SIGTERM.
    Stop,
    PowerCut,
}

impl Plan {
    /// The plan of a round, counted from 0. The cycles' lengths are so that within 120 rounds all faults meet.
    pub(super) const fn of(round: u32) -> Plan {
        Plan {
            left: match round % 4 {
                // Less than the log fills with zeros at a time.
                0 => Left::Bytes(300 << 10),
                1 => Left::Bytes(0),
                // Enough for the log, and not for a table.
                2 => Left::Bytes(6 << 20),
                _ => Left::NoInodes,
            },
            // Each degree meets the other floor four rounds later.
            floor_mib: if (round + round / 4).is_multiple_of(2) { 0 } else { 16 },
            ending: match round % 5 {
                1 => Ending::Stop,
                3 => Ending::PowerCut,
                _ => Ending::Kill,
            },
            starts_full: round.is_multiple_of(3),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn distinct<T: Eq + std::hash::Hash>(rounds: u32, part: fn(Plan) -> T) -> usize {
        (0..rounds).map(|round| part(Plan::of(round))).collect::<HashSet<T>>().len()
    }

    #[test]
    fn the_four_rounds_of_a_short_run_have_each_fault() {
        assert_eq!(distinct(4, |plan| plan.left), 4);
        assert_eq!(distinct(4, |plan| plan.floor_mib), 2);
        assert_eq!(distinct(4, |plan| plan.ending), 3);
        assert_eq!(distinct(4, |plan| plan.starts_full), 2);
    }

    #[test]
    fn all_faults_meet() {
        assert_eq!(distinct(120, |plan| plan), 4 * 2 * 3 * 2);
    }
}
