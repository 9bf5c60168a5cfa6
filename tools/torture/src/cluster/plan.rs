//! The plan of a run: its faults, their victims and their lengths, as a function of a seed. The requests of the clients and the outcomes
//! of elections are not part of it.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng as _, SeedableRng as _};

use super::fault::Fault;

/// About half of the faults outlast the default election timeout.
const LENGTH_MS: std::ops::Range<u64> = 100..3_500;
const DELAY_MS: std::ops::Range<u64> = 0..600;

/// The share of the faults that get a second one, of those that may.
const OVERLAPPED: f64 = 0.4;

/// One fault, or two at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) first: Draw,
    pub(super) second: Option<Draw>,
}

/// A fault with its random choices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Draw {
    pub(super) fault: Fault,
    pub(super) length: Duration,
    /// The wait before a second fault, or before a kill that interrupts a command.
    pub(super) delay: Duration,
    /// Chooses between two forms of the fault.
    pub(super) coin: bool,
    /// Chooses a node, or a byte.
    pub(super) pick: usize,
}

/// The endless steps of a seed: a deck is shuffled, dealt, and shuffled again. It holds the `named` faults, each alone; without any, all
/// heavy faults once and the others twice.
pub(super) fn steps(seed: u64, named: &[Fault]) -> impl Iterator<Item = Step> + use<> {
    let mut random = StdRng::seed_from_u64(seed);
    let (all, overlaps) = (Fault::value_variants().iter().copied(), named.is_empty());
    let mut deck = if overlaps {
        all.clone().chain(all.filter(|fault| !fault.is_heavy())).collect()
    } else {
        named.to_vec()
    };
    let deal = move || {
        deck.shuffle(&mut random);
        let step = |fault: &Fault| {
            let has_second = overlaps && !fault.comes_alone() && random.random_bool(OVERLAPPED);
            let second = Fault::SECOND.choose(&mut random).filter(|_| has_second);
            Step {
                first: Draw::new(*fault, &mut random),
                second: second.map(|second| Draw::new(*second, &mut random)),
            }
        };
        deck.iter().map(step).collect::<Vec<_>>()
    };
    std::iter::repeat_with(deal).flatten()
}

impl Draw {
    fn new(fault: Fault, random: &mut StdRng) -> Self {
        let [length, delay] =
            [LENGTH_MS, DELAY_MS].map(|range| Duration::from_millis(random.random_range(range)));
        Self { fault, length, delay, coin: random.random(), pick: random.random_range(0..1 << 30) }
    }

    /// An error of ten minutes to two days, in either direction.
    pub(super) fn clock_error_seconds(&self) -> i64 {
        let seconds = [600, 3_600, 172_800].get(self.pick / 16 % 3).copied().unwrap_or_default();
        if self.coin { seconds } else { -seconds }
    }

    /// Any of `count` nodes.
    pub(super) const fn node(&self, count: usize) -> usize {
        self.pick % count
    }

    /// Any of `count` nodes but one.
    pub(super) const fn node_but(&self, spared: usize, count: usize) -> usize {
        (spared + 1 + self.pick % (count - 1)) % count
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.second {
            Some(second) => write!(f, "{} with {}", self.first.fault, second.fault),
            None => write!(f, "{}", self.first.fault),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(seed: u64, named: &[Fault]) -> Vec<Step> {
        steps(seed, named).take(2 * Fault::value_variants().len()).collect()
    }

    #[test]
    fn a_seed_repeats_its_plan_and_no_other() {
        assert_eq!(plan(7, &[]), plan(7, &[]));
        assert_ne!(plan(7, &[]), plan(8, &[]));
    }

    #[test]
    fn a_plan_has_every_fault_and_some_at_once() {
        let plan = plan(7, &[]);
        for fault in Fault::value_variants() {
            assert!(plan.iter().any(|step| step.first.fault == *fault), "{fault} is missing");
        }
        assert!(plan.iter().any(|step| step.second.is_some()));
        assert!(plan.iter().all(|step| step.second.is_none() || !step.first.fault.comes_alone()));
    }

    #[test]
    fn named_faults_come_alone() {
        assert!(
            plan(7, &[Fault::DiskFull])
                .iter()
                .all(|step| step.first.fault == Fault::DiskFull && step.second.is_none())
        );
    }
}
