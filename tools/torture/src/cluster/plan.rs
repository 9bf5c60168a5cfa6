//! Derives a run's faults, target nodes and durations from a seed. The seed does not determine
//! client requests or election outcomes.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use super::fault::ClusterFault;

/// About half of the faults last longer than the default election timeout.
const DURATION_MS: std::ops::Range<u64> = 100..3_500;
const DELAY_MS: std::ops::Range<u64> = 0..600;

/// The probability that a non-exclusive fault overlaps with a second fault.
const OVERLAP_PROBABILITY: f64 = 0.4;

/// One fault, or two overlapping faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FaultStep {
    pub(super) first: FaultParams,
    pub(super) second: Option<FaultParams>,
}

/// A fault together with its randomly chosen parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FaultParams {
    pub(super) fault: ClusterFault,
    pub(super) duration: Duration,
    /// The delay before a second fault starts, or before a kill that interrupts a command.
    pub(super) delay: Duration,
    /// A coin flip that selects one of two variants of the fault.
    pub(super) coin_flip: bool,
    /// A random number that selects a node or a byte.
    pub(super) selector: usize,
}

/// Returns an endless sequence of steps for a seed by repeatedly shuffling a deck of faults. If
/// `named` is not empty, the deck contains only those faults and they never overlap. Otherwise it
/// contains every heavy fault once and every other fault twice.
pub(super) fn steps(seed: u64, named: &[ClusterFault]) -> impl Iterator<Item = FaultStep> + use<> {
    let mut rng = StdRng::seed_from_u64(seed);
    let (all, overlaps) = (ClusterFault::value_variants().iter().copied(), named.is_empty());
    let mut deck = if overlaps {
        all.clone().chain(all.filter(|fault| !fault.is_heavy())).collect()
    } else {
        named.to_vec()
    };
    let deal = move || {
        deck.shuffle(&mut rng);
        let step = |fault: &ClusterFault| {
            let has_second =
                overlaps && !fault.is_exclusive() && rng.random_bool(OVERLAP_PROBABILITY);
            let second = ClusterFault::SECONDARY.choose(&mut rng).filter(|_| has_second);
            FaultStep {
                first: FaultParams::new(*fault, &mut rng),
                second: second.map(|second| FaultParams::new(*second, &mut rng)),
            }
        };
        deck.iter().map(step).collect::<Vec<_>>()
    };
    std::iter::repeat_with(deal).flatten()
}

impl FaultParams {
    fn new(fault: ClusterFault, rng: &mut StdRng) -> Self {
        let [duration, delay] =
            [DURATION_MS, DELAY_MS].map(|range| Duration::from_millis(rng.random_range(range)));
        Self {
            fault,
            duration,
            delay,
            coin_flip: rng.random(),
            selector: rng.random_range(0..1 << 30),
        }
    }

    /// Returns a clock offset between ten minutes and two days, in either direction.
    pub(super) fn clock_offset_seconds(&self) -> i64 {
        let seconds =
            [600, 3_600, 172_800].get(self.selector / 16 % 3).copied().unwrap_or_default();
        if self.coin_flip { seconds } else { -seconds }
    }

    /// Selects one of `count` nodes.
    pub(super) const fn node(&self, count: usize) -> usize {
        self.selector % count
    }

    /// Selects one of `count` nodes other than `excluded`.
    pub(super) const fn node_except(&self, excluded: usize, count: usize) -> usize {
        (excluded + 1 + self.selector % (count - 1)) % count
    }
}

impl fmt::Display for FaultStep {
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

    fn plan(seed: u64, named: &[ClusterFault]) -> Vec<FaultStep> {
        steps(seed, named).take(2 * ClusterFault::value_variants().len()).collect()
    }

    #[test]
    fn seed_determines_the_plan() {
        assert_eq!(plan(7, &[]), plan(7, &[]));
        assert_ne!(plan(7, &[]), plan(8, &[]));
    }

    #[test]
    fn plan_includes_every_fault_and_some_overlaps() {
        let plan = plan(7, &[]);
        for fault in ClusterFault::value_variants() {
            assert!(plan.iter().any(|step| step.first.fault == *fault), "{fault} is missing");
        }
        assert!(plan.iter().any(|step| step.second.is_some()));
        assert!(plan.iter().all(|step| step.second.is_none() || !step.first.fault.is_exclusive()));
    }

    #[test]
    fn named_faults_never_overlap() {
        assert!(
            plan(7, &[ClusterFault::DiskFull])
                .iter()
                .all(|step| step.first.fault == ClusterFault::DiskFull && step.second.is_none())
        );
    }
}
