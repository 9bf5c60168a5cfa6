//! Chooses the record that an operation accesses, with a uniform, zipfian or latest distribution.
//!
//! As in YCSB, zipfian ranks are drawn from ten billion items and then hashed onto the records.
//! This spreads the popular records across the key space, and gives the most popular record the
//! same share of requests for any number of records.

use clap::ValueEnum;
use rand::RngExt;
use serde::Serialize;

use super::zipfian::Zipfian;

/// The number of items from which the scrambled zipfian distribution draws its ranks.
const SCRAMBLED_ITEMS: u64 = 10_000_000_000;

/// How the benchmark chooses which record to access.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum RecordDistribution {
    /// A few popular records, scattered across the key range, get most accesses
    Zipfian,
    /// Every record is equally likely to be accessed
    Uniform,
    /// The most recently inserted records get most accesses
    Latest,
}

impl RecordDistribution {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Zipfian => "zipfian",
            Self::Uniform => "uniform",
            Self::Latest => "latest",
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct KeyChooser {
    records: u64,
    sampler: RecordSampler,
}

#[derive(Debug, Clone)]
enum RecordSampler {
    Scrambled(Zipfian),
    Uniform,
    Latest(Zipfian),
}

impl KeyChooser {
    /// Creates a chooser for the given number of records. Zero is treated as one.
    pub(super) fn new(distribution: RecordDistribution, records: u64) -> Self {
        let records = records.max(1);
        let sampler = match distribution {
            RecordDistribution::Zipfian => RecordSampler::Scrambled(Zipfian::new(SCRAMBLED_ITEMS)),
            RecordDistribution::Uniform => RecordSampler::Uniform,
            RecordDistribution::Latest => RecordSampler::Latest(Zipfian::new(records)),
        };
        Self { records, sampler }
    }

    /// Returns a random record number. `count` is the current number of records, including those
    /// inserted during the benchmark. Only `Latest` draws those inserted records.
    pub(super) fn draw(&self, count: u64, random: &mut impl RngExt) -> u64 {
        match &self.sampler {
            RecordSampler::Scrambled(zipfian) => scramble(zipfian.draw(random)) % self.records,
            RecordSampler::Uniform => random.random_range(0..self.records),
            RecordSampler::Latest(zipfian) => {
                // Rank 0, which is the most likely rank, selects the newest record.
                let newest = count.max(self.records) - 1;
                newest - zipfian.draw(random)
            }
        }
    }
}

/// Permutes the integers with the bijective SplitMix64 mixing function (Steele, Lea, Flood, OOPSLA
/// 2014).
pub(super) const fn scramble(number: u64) -> u64 {
    let number = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{SeedableRng, rngs::StdRng};

    use super::*;
    use crate::commands::bench::zipfian::{THETA, zeta};

    const RECORDS: u64 = 1_000;
    const DRAWS: usize = 200_000;

    fn drawn(distribution: RecordDistribution, count: u64, seed: u64) -> Vec<u64> {
        let chooser = KeyChooser::new(distribution, RECORDS);
        let mut random = StdRng::seed_from_u64(seed);
        (0..DRAWS).map(|_| chooser.draw(count, &mut random)).collect()
    }

    /// Returns the relative frequency of each number, in descending order.
    fn shares(drawn: &[u64]) -> Vec<(u64, f64)> {
        let mut counts = BTreeMap::new();
        for number in drawn {
            *counts.entry(*number).or_insert(0_u32) += 1;
        }
        let mut shares: Vec<_> = counts
            .into_iter()
            .map(|(number, count)| (number, f64::from(count) / DRAWS as f64))
            .collect();
        shares.sort_by(|one, other| other.1.total_cmp(&one.1));
        shares
    }

    #[test]
    fn samples_are_deterministic_and_in_range() {
        for distribution in RecordDistribution::value_variants() {
            let first = drawn(*distribution, RECORDS, 3);
            assert_eq!(first, drawn(*distribution, RECORDS, 3), "{distribution:?}");
            assert_ne!(first, drawn(*distribution, RECORDS, 4), "{distribution:?}");
            assert!(first.iter().all(|number| *number < RECORDS), "{distribution:?}");
            for records in [1, 2, 3] {
                let chooser = KeyChooser::new(*distribution, records);
                let mut random = StdRng::seed_from_u64(3);
                assert!(
                    (0..1_000).all(|_| chooser.draw(records, &mut random) < records),
                    "{distribution:?} of {records}"
                );
            }
        }
    }

    #[test]
    fn zeta_matches_the_ycsb_constant() {
        assert!(
            (zeta(SCRAMBLED_ITEMS) - 26.469_028_201_783_02).abs() < 1e-6,
            "{}",
            zeta(SCRAMBLED_ITEMS)
        );
        let slow: f64 = (1..=100_000_u64).map(|item| (item as f64).powf(-THETA)).sum();
        assert!((zeta(100_000) - slow).abs() < 1e-9, "{} and {slow}", zeta(100_000));
    }

    #[test]
    fn hottest_records_are_scrambled_and_have_zipfian_shares() {
        let shares = shares(&drawn(RecordDistribution::Zipfian, RECORDS, 5));
        // The two hottest records should have the probabilities of the first two zipfian ranks. The
        // tolerance covers the many rare ranks that hash to the same records.
        let (first, second) =
            (1.0 / zeta(SCRAMBLED_ITEMS), 1.0 / zeta(SCRAMBLED_ITEMS) / 2.0_f64.powf(THETA));
        assert!(
            (shares[0].1 - first).abs() < 0.004,
            "got {:?}, expected a share of {first}",
            shares[0]
        );
        assert!(
            (shares[1].1 - second).abs() < 0.004,
            "got {:?}, expected a share of {second}",
            shares[1]
        );
        assert_eq!((shares[0].0, shares[1].0), (scramble(0) % RECORDS, scramble(1) % RECORDS));
        assert!(shares.len() > 900, "only {} of {RECORDS} records were ever drawn", shares.len());
    }

    #[test]
    fn latest_distribution_prefers_recent_inserts() {
        let count = RECORDS + 50;
        let drawn = drawn(RecordDistribution::Latest, count, 5);
        let shares = shares(&drawn);
        assert_eq!((shares[0].0, shares[1].0), (count - 1, count - 2), "{:?}", &shares[..4]);
        assert!((shares[0].1 - 1.0 / zeta(RECORDS)).abs() < 0.005, "{:?}", shares[0]);
        assert!(drawn.iter().all(|number| *number >= 50 && *number < count));
    }

    #[test]
    fn uniform_distribution_is_unbiased() {
        let shares = shares(&drawn(RecordDistribution::Uniform, RECORDS, 5));
        assert_eq!(shares.len() as u64, RECORDS);
        assert!(
            shares[0].1 < 0.0015 && shares[999].1 > 0.0006,
            "{:?} to {:?}",
            shares[0],
            shares[999]
        );
    }

    #[test]
    fn scramble_has_no_collisions() {
        let outputs: std::collections::BTreeSet<_> = (0..100_000).map(scramble).collect();
        assert_eq!(outputs.len(), 100_000);
    }
}
