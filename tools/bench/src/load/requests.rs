//! Generates the requests of a workload, with uniformly, Zipf, or sequentially distributed keys.
//!
//! Like redis-benchmark, the generator normally builds the requests before the run and sends them
//! repeatedly. It builds them on demand instead if each key must be used exactly once or if there
//! are far more keys than prebuilt requests.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, ensure};
use rand::{Rng, SeedableRng, rngs::SmallRng};

use super::{
    dialects::{ServerDialect, ValuePool},
    operation::LoadOperation,
};
use crate::workload::scattered;

/// The seed for the next run. Each run needs a new seed, or it would find the previous run's keys
/// in the cache.
static SEED: AtomicU64 = AtomicU64::new(42);
/// The length of the string from which values are sliced. It is long enough that values in the same
/// SST block rarely overlap, because overlapping values would compress unrealistically well.
const TEXT_BYTES: usize = 1_000_000;
/// The number of Zipf-distributed keys that are drawn before the run. The sequence then repeats.
const DRAWS: usize = 1 << 20;
/// The maximum total size of the prebuilt requests.
const PREBUILT_BYTES_MAX: usize = 32 << 20;
/// The maximum number of prebuilt requests.
const PREBUILT_REQUESTS_MAX: usize = 1 << 16;
/// The largest key count for which requests are prebuilt. With more keys, the repeated requests
/// would cover only a subset, which would stay in the caches.
const PREBUILT_KEYS_MAX: u64 = 1_000_000;
/// The skew of the Zipf distribution, which is YCSB's default.
const THETA: f64 = 0.99;

/// The distribution of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyDistribution {
    One(u64),
    /// Uniform over the keys below this number.
    Uniform(u64),
    /// Zipf-distributed over the keys below this number. Popular keys are scattered across the key
    /// space.
    Zipfian(u64),
    /// Cycles sequentially through the keys below this number.
    Cycle(u64),
    /// Batches cover each key below this number exactly once, in scattered order. Single-key
    /// requests choose their keys as with `Uniform`.
    Scattered(u64),
}

/// Whether a request reads or writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadOrWrite {
    Read,
    Write,
}

/// A workload, which consists of an operation, a key distribution and a value size.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WorkloadSpec {
    pub(crate) operation: LoadOperation,
    pub(crate) keys: KeyDistribution,
    pub(crate) value_bytes: usize,
}

/// Generates the requests of one run.
pub(super) struct LoadRequestGenerator {
    workload: WorkloadSpec,
    dialect: ServerDialect,
    random: SmallRng,
    values: ValuePool,
    draws: Vec<u32>,
    body: Vec<u8>,
    keys: Vec<u64>,
    prebuilt: PrebuiltRequests,
}

/// The concatenated requests that were built before the run.
#[derive(Default)]
struct PrebuiltRequests {
    bytes: Vec<u8>,
    /// The end offset and kind of each request.
    ends: Vec<(usize, ReadOrWrite)>,
}

impl PrebuiltRequests {
    fn write(&self, number: u64, out: &mut Vec<u8>) -> Option<ReadOrWrite> {
        let index = usize::try_from(number).unwrap_or(0) % self.ends.len().max(1);
        let (end, kind) = *self.ends.get(index)?;
        let start = index
            .checked_sub(1)
            .and_then(|before| self.ends.get(before))
            .map_or(0, |(end, _)| *end);
        out.extend_from_slice(self.bytes.get(start..end)?);
        Some(kind)
    }
}

impl WorkloadSpec {
    /// Does the expensive preparation before the run starts.
    pub(super) fn prepare(self, dialect: ServerDialect) -> Result<LoadRequestGenerator> {
        let Self { operation, keys, value_bytes } = self;
        ensure!(dialect.supports(operation), "{dialect:?} does not support {operation:?}");
        let mut random = SmallRng::seed_from_u64(SEED.fetch_add(1, Ordering::Relaxed));
        let draws = match keys {
            KeyDistribution::Zipfian(count) => zipfian(count, &mut random)?,
            _ => Vec::new(),
        };
        let values = ValuePool::new(TEXT_BYTES, value_bytes, &mut random);
        let mut requests = LoadRequestGenerator {
            workload: self,
            dialect,
            random,
            values,
            draws,
            body: Vec::new(),
            keys: Vec::new(),
            prebuilt: PrebuiltRequests::default(),
        };
        if matches!(
            keys,
            KeyDistribution::One(_)
                | KeyDistribution::Uniform(..=PREBUILT_KEYS_MAX)
                | KeyDistribution::Zipfian(..=PREBUILT_KEYS_MAX)
        ) {
            let mut prebuilt = PrebuiltRequests::default();
            for number in 0..PREBUILT_REQUESTS_MAX as u64 {
                let kind = requests.generate(number, &mut prebuilt.bytes);
                prebuilt.ends.push((prebuilt.bytes.len(), kind));
                if prebuilt.bytes.len() > PREBUILT_BYTES_MAX {
                    break;
                }
            }
            requests.prebuilt = prebuilt;
        }
        Ok(requests)
    }
}

impl LoadRequestGenerator {
    /// Appends request `number` to `out` and returns its kind.
    pub(super) fn write(&mut self, number: u64, out: &mut Vec<u8>) -> ReadOrWrite {
        self.prebuilt.write(number, out).unwrap_or_else(|| self.generate(number, out))
    }

    fn generate(&mut self, number: u64, out: &mut Vec<u8>) -> ReadOrWrite {
        match self.workload.operation {
            LoadOperation::Get => self.get(number, out),
            LoadOperation::Put => self.put(number, out),
            LoadOperation::Mix { reads_percent }
                if self.random.random_range(0..100) < reads_percent =>
            {
                self.get(number, out)
            }
            LoadOperation::Mix { .. } => self.put(number, out),
            LoadOperation::Page { entries } => {
                let key = self.key(number);
                self.dialect.page(key, entries, &mut self.body, out);
                ReadOrWrite::Read
            }
            LoadOperation::Batch { items, response } => {
                self.choose_batch(number, items as u64);
                self.values.choose(&mut self.random);
                self.dialect.batch(&self.keys, &self.values, response, &mut self.body, out);
                ReadOrWrite::Write
            }
        }
    }

    fn get(&mut self, number: u64, out: &mut Vec<u8>) -> ReadOrWrite {
        let key = self.key(number);
        self.dialect.get(key, &mut self.body, out);
        ReadOrWrite::Read
    }

    fn put(&mut self, number: u64, out: &mut Vec<u8>) -> ReadOrWrite {
        let key = self.key(number);
        self.values.choose(&mut self.random);
        self.dialect.put(key, self.values.first(), &mut self.body, out);
        ReadOrWrite::Write
    }

    fn key(&mut self, number: u64) -> u64 {
        match self.workload.keys {
            KeyDistribution::One(key) => key,
            KeyDistribution::Uniform(count) | KeyDistribution::Scattered(count) => {
                self.random.random_range(0..count)
            }
            KeyDistribution::Cycle(count) => number % count,
            KeyDistribution::Zipfian(_) => {
                let draw = self.draws.get(usize::try_from(number).unwrap_or(0) % DRAWS);
                u64::from(draw.copied().unwrap_or(0))
            }
        }
    }

    fn choose_batch(&mut self, number: u64, items: u64) {
        self.keys.clear();
        match self.workload.keys {
            KeyDistribution::Scattered(count) => {
                self.keys.extend((0..items).map(|item| scattered(number * items + item, count)))
            }
            KeyDistribution::Uniform(count)
            | KeyDistribution::Zipfian(count)
            | KeyDistribution::Cycle(count) => {
                let batches = (count / items).max(1);
                let batch = self.random.random_range(0..batches);
                self.keys.extend((0..items).map(|item| item * batches + batch));
            }
            KeyDistribution::One(key) => self.keys.push(key),
        }
    }
}

/// Draws keys from a Zipf distribution, in which the n-th most popular of `count` keys has a
/// probability proportional to 1/n^THETA.
fn zipfian(count: u64, random: &mut SmallRng) -> Result<Vec<u32>> {
    ensure!(
        count > 0 && u32::try_from(count).is_ok(),
        "cannot draw a Zipf distribution over {count} keys"
    );
    let sums: Vec<f64> = (1..=count)
        .scan(0.0, |sum, rank| {
            *sum += (rank as f64).powf(-THETA);
            Some(*sum)
        })
        .collect();
    let total = sums.last().copied().unwrap_or(1.0);
    let mut draw = || {
        let share = random.random::<f64>() * total;
        let rank = sums.partition_point(|sum| *sum < share) as u64;
        Ok(u32::try_from(scattered(rank.min(count - 1), count))?)
    };
    (0..DRAWS).map(|_| draw()).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::load::BatchResponseMode;

    fn requests(operation: LoadOperation, keys: KeyDistribution) -> LoadRequestGenerator {
        WorkloadSpec { operation, keys, value_bytes: 10 }.prepare(ServerDialect::Kvstore).unwrap()
    }

    #[test]
    fn key_frequencies_follow_the_zipf_distribution() {
        let draws = zipfian(1_000, &mut SmallRng::seed_from_u64(1)).unwrap();
        let share = |key: u64| {
            draws.iter().filter(|draw| u64::from(**draw) == key).count() as f64 / DRAWS as f64
        };
        let sum: f64 = (1..=1_000).map(|rank| f64::from(rank).powf(-THETA)).sum();
        assert!((share(scattered(0, 1_000)) - 1.0 / sum).abs() < 0.002);
        assert!((share(scattered(1, 1_000)) - 2_f64.powf(-THETA) / sum).abs() < 0.002);
        assert_eq!(draws.iter().collect::<HashSet<_>>().len(), 1_000);
    }

    #[test]
    fn mix_has_the_configured_read_percentage() {
        let mut requests =
            requests(LoadOperation::Mix { reads_percent: 95 }, KeyDistribution::Uniform(100));
        let reads = (0..10_000)
            .filter(|number| requests.write(*number, &mut Vec::new()) == ReadOrWrite::Read)
            .count();
        assert!((9_300..9_700).contains(&reads), "{reads} of 10,000");
    }

    #[test]
    fn batch_has_no_duplicate_keys() {
        for keys in [KeyDistribution::Uniform(1_000), KeyDistribution::Scattered(1_000)] {
            let mut requests = requests(
                LoadOperation::Batch { items: 10, response: BatchResponseMode::Entries },
                keys,
            );
            let mut covered = HashSet::new();
            for number in 0..100 {
                requests.choose_batch(number, 10);
                assert_eq!(requests.keys.iter().collect::<HashSet<_>>().len(), 10, "{keys:?}");
                covered.extend(requests.keys.clone());
            }
            assert!(
                covered.iter().all(|key| *key < 1_000) && covered.len() > 500,
                "{keys:?} covered {} keys",
                covered.len()
            );
        }
    }

    #[test]
    fn each_run_draws_different_keys() {
        let drawn = || {
            let mut requests =
                requests(LoadOperation::Get, KeyDistribution::Uniform(1_000_000_000));
            (0..100).map(|number| requests.key(number)).collect::<HashSet<_>>()
        };
        assert_eq!(drawn().intersection(&drawn()).count(), 0);
    }

    #[test]
    fn redis_does_not_support_pages() {
        let plan = WorkloadSpec {
            operation: LoadOperation::Page { entries: 5 },
            keys: KeyDistribution::One(1),
            value_bytes: 1,
        };
        assert!(plan.prepare(ServerDialect::Redis).is_err());
    }
}
