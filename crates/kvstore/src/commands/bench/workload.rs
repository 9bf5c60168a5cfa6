//! The operation mixes of the YCSB core workloads (Cooper et al., "Benchmarking Cloud Serving
//! Systems with YCSB", SoCC 2010). Workload D is omitted. Its distinguishing feature is that reads
//! favor the most recently inserted records, and `--distribution latest` provides that for any
//! workload.

use clap::ValueEnum;
use rand::RngExt;
use serde::Serialize;

/// The mix of operations in a benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Workload {
    /// 50% reads and 50% updates
    A,
    /// 95% reads and 5% updates
    B,
    /// Reads only
    C,
    /// 95% scans of 1 to 100 entries and 5% inserts
    E,
    /// 50% reads and 50% read-modify-writes, which use If-Match and retry after a conflict
    F,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OperationKind {
    Read,
    Update,
    Insert,
    Scan,
    ReadModifyWrite,
}

impl Workload {
    /// Returns the operation types and their percentages.
    pub(super) const fn mix(self) -> &'static [(OperationKind, u32)] {
        match self {
            Self::A => &[(OperationKind::Read, 50), (OperationKind::Update, 50)],
            Self::B => &[(OperationKind::Read, 95), (OperationKind::Update, 5)],
            Self::C => &[(OperationKind::Read, 100)],
            Self::E => &[(OperationKind::Scan, 95), (OperationKind::Insert, 5)],
            Self::F => &[(OperationKind::Read, 50), (OperationKind::ReadModifyWrite, 50)],
        }
    }

    /// Chooses a random operation type, with the percentages of the mix as probabilities.
    pub(super) fn draw(self, random: &mut impl RngExt) -> OperationKind {
        let mut remaining = random.random_range(0..100);
        for (kind, percent) in self.mix() {
            if remaining < *percent {
                return *kind;
            }
            remaining -= percent;
        }

        // The percentages add up to 100, so the loop always returns.
        OperationKind::Read
    }

    /// Returns the YCSB name of the workload.
    pub(super) const fn letter(self) -> &'static str {
        match self {
            Self::A => "A",
            Self::B => "B",
            Self::C => "C",
            Self::E => "E",
            Self::F => "F",
        }
    }
}

impl OperationKind {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Update => "update",
            Self::Insert => "insert",
            Self::Scan => "scan",
            Self::ReadModifyWrite => "read-modify-write",
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn operation_frequencies_match_the_mix() {
        const DRAWS: u32 = 100_000;
        for workload in Workload::value_variants() {
            assert_eq!(
                workload.mix().iter().map(|(_, percent)| percent).sum::<u32>(),
                100,
                "{workload:?}"
            );
            let mut random = StdRng::seed_from_u64(7);
            let mut counts = BTreeMap::new();
            for _ in 0..DRAWS {
                *counts.entry(workload.draw(&mut random)).or_insert(0_u32) += 1;
            }
            assert_eq!(counts.len(), workload.mix().len(), "{workload:?} drew {counts:?}");
            for (kind, percent) in workload.mix() {
                let drawn = f64::from(counts[kind]) / f64::from(DRAWS) * 100.0;
                assert!(
                    (drawn - f64::from(*percent)).abs() < 0.7,
                    "{workload:?} drew {drawn} % of {kind:?}"
                );
            }
        }
    }
}
