//! Generates the requests of a workload: operations on keys with a uniform, zipfian or sequential distribution. They are made before the run
//! and sent again and again, as redis-benchmark does, unless each key must be met once or there are far more keys than requests.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, ensure};
use rand::{Rng, SeedableRng, rngs::SmallRng};

use super::{
    dialects::{Dialect, Values},
    operation::Operation,
};
use crate::workload::scattered;

/// The seed of the next run. With the same seed, a run would find the keys of the last one in the cache.
static SEED: AtomicU64 = AtomicU64::new(42);
/// The length of the text from which values are cut. Long enough that values in one block of a table rarely overlap, since overlaps
/// would compress well.
const TEXT_BYTES: usize = 1_000_000;
/// The number of zipfian keys that are drawn before the run. They repeat after that.
const DRAWS: usize = 1 << 20;
/// Bytes of the requests that are made before a run.
const MADE_BYTES_MAX: usize = 32 << 20;
/// Their number.
const MADE_MAX: usize = 1 << 16;
/// With more keys the requests of a run that repeats them would find a part of the keys in the caches.
const MADE_KEYS_MAX: u64 = 1_000_000;
/// The skew of the zipfian distribution; YCSB's default.
const THETA: f64 = 0.99;

/// The distribution of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keys {
    One(u64),
    /// Uniform over the keys below this number.
    Uniform(u64),
    /// Zipfian over the keys below this number. Popular keys are scattered over the key space.
    Zipfian(u64),
    /// Sequential over the keys below this number, again and again.
    Cycle(u64),
    /// As `Uniform`, but batches cover the keys below this number in a scattered order, each key once.
    Scattered(u64),
}

/// Whether a request reads or writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Read,
    Write,
}

/// A workload: an operation, a distribution of keys, and the size of values.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) operation: Operation,
    pub(crate) keys: Keys,
    pub(crate) value_bytes: usize,
}

/// Generates the requests of one run.
pub(super) struct Requests {
    plan: Plan,
    dialect: Dialect,
    random: SmallRng,
    values: Values,
    draws: Vec<u32>,
    body: Vec<u8>,
    keys: Vec<u64>,
    made: Made,
}

/// Requests that were made before the run, one after the other.
#[derive(Default)]
struct Made {
    bytes: Vec<u8>,
    /// Where each ends, and what it is.
    ends: Vec<(usize, Kind)>,
}

impl Made {
    fn write(&self, number: u64, out: &mut Vec<u8>) -> Option<Kind> {
        let place = usize::try_from(number).unwrap_or(0) % self.ends.len().max(1);
        let (end, kind) = *self.ends.get(place)?;
        let start = place
            .checked_sub(1)
            .and_then(|before| self.ends.get(before))
            .map_or(0, |(end, _)| *end);
        out.extend_from_slice(self.bytes.get(start..end)?);
        Some(kind)
    }
}

impl Plan {
    /// Does the expensive work before the run.
    pub(super) fn prepare(self, dialect: Dialect) -> Result<Requests> {
        let Self { operation, keys, value_bytes } = self;
        ensure!(dialect.knows(operation), "{dialect:?} has no {operation:?}");
        let mut random = SmallRng::seed_from_u64(SEED.fetch_add(1, Ordering::Relaxed));
        let draws = match keys {
            Keys::Zipfian(count) => zipfian(count, &mut random)?,
            _ => Vec::new(),
        };
        let values = Values::new(TEXT_BYTES, value_bytes, &mut random);
        let mut requests = Requests {
            plan: self,
            dialect,
            random,
            values,
            draws,
            body: Vec::new(),
            keys: Vec::new(),
            made: Made::default(),
        };
        if matches!(
            keys,
            Keys::One(_) | Keys::Uniform(..=MADE_KEYS_MAX) | Keys::Zipfian(..=MADE_KEYS_MAX)
        ) {
            let mut made = Made::default();
            for number in 0..MADE_MAX as u64 {
                let kind = requests.make(number, &mut made.bytes);
                made.ends.push((made.bytes.len(), kind));
                if made.bytes.len() > MADE_BYTES_MAX {
                    break;
                }
            }
            requests.made = made;
        }
        Ok(requests)
    }
}

impl Requests {
    /// Appends the request with this number to `out`, and returns its kind.
    pub(super) fn write(&mut self, number: u64, out: &mut Vec<u8>) -> Kind {
        self.made.write(number, out).unwrap_or_else(|| self.make(number, out))
    }

    fn make(&mut self, number: u64, out: &mut Vec<u8>) -> Kind {
        match self.plan.operation {
            Operation::Get => self.get(number, out),
            Operation::Put => self.put(number, out),
            Operation::Mix { reads_percent }
                if self.random.random_range(0..100) < reads_percent =>
            {
                self.get(number, out)
            }
            Operation::Mix { .. } => self.put(number, out),
            Operation::Page { entries } => {
                let key = self.key(number);
                self.dialect.page(key, entries, &mut self.body, out);
                Kind::Read
            }
            Operation::Batch { items, answer } => {
                self.choose_batch(number, items as u64);
                self.values.choose(&mut self.random);
                self.dialect.batch(&self.keys, &self.values, answer, &mut self.body, out);
                Kind::Write
            }
        }
    }

    fn get(&mut self, number: u64, out: &mut Vec<u8>) -> Kind {
        let key = self.key(number);
        self.dialect.get(key, &mut self.body, out);
        Kind::Read
    }

    fn put(&mut self, number: u64, out: &mut Vec<u8>) -> Kind {
        let key = self.key(number);
        self.values.choose(&mut self.random);
        self.dialect.put(key, self.values.first(), &mut self.body, out);
        Kind::Write
    }

    fn key(&mut self, number: u64) -> u64 {
        match self.plan.keys {
            Keys::One(key) => key,
            Keys::Uniform(count) | Keys::Scattered(count) => self.random.random_range(0..count),
            Keys::Cycle(count) => number % count,
            Keys::Zipfian(_) => {
                let draw = self.draws.get(usize::try_from(number).unwrap_or(0) % DRAWS);
                u64::from(draw.copied().unwrap_or(0))
            }
        }
    }

    fn choose_batch(&mut self, number: u64, items: u64) {
        self.keys.clear();
        match self.plan.keys {
            Keys::Scattered(count) => {
                self.keys.extend((0..items).map(|item| scattered(number * items + item, count)))
            }
            Keys::Uniform(count) | Keys::Zipfian(count) | Keys::Cycle(count) => {
                let batches = (count / items).max(1);
                let batch = self.random.random_range(0..batches);
                self.keys.extend((0..items).map(|item| item * batches + batch));
            }
            Keys::One(key) => self.keys.push(key),
        }
    }
}

/// Draws from a zipfian distribution: the n-th most popular of `count` keys has a probability proportional to 1/n^THETA.
fn zipfian(count: u64, random: &mut SmallRng) -> Result<Vec<u32>> {
    ensure!(count > 0 && u32::try_from(count).is_ok(), "a zipfian over {count} keys");
    let sums: Vec<f64> = (1..=count)
        .scan(0.0, |sum, rank| {
            *sum += (rank as f64).powf(-THETA);
            Some(*sum)
        })
        .collect();
    let all = sums.last().copied().unwrap_or(1.0);
    let mut draw = || {
        let share = random.random::<f64>() * all;
        let rank = sums.partition_point(|sum| *sum < share) as u64;
        Ok(u32::try_from(scattered(rank.min(count - 1), count))?)
    };
    (0..DRAWS).map(|_| draw()).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::load::BatchAnswer;

    fn requests(operation: Operation, keys: Keys) -> Requests {
        Plan { operation, keys, value_bytes: 10 }.prepare(Dialect::Kvstore).unwrap()
    }

    #[test]
    fn the_most_popular_key_has_the_zipfians_share() {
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
    fn a_mix_has_its_share_of_reads() {
        let mut requests = requests(Operation::Mix { reads_percent: 95 }, Keys::Uniform(100));
        let reads = (0..10_000)
            .filter(|number| requests.write(*number, &mut Vec::new()) == Kind::Read)
            .count();
        assert!((9_300..9_700).contains(&reads), "{reads} of 10,000");
    }

    #[test]
    fn no_key_is_twice_in_a_batch() {
        for keys in [Keys::Uniform(1_000), Keys::Scattered(1_000)] {
            let mut requests =
                requests(Operation::Batch { items: 10, answer: BatchAnswer::Entries }, keys);
            let mut met = HashSet::new();
            for number in 0..100 {
                requests.choose_batch(number, 10);
                assert_eq!(requests.keys.iter().collect::<HashSet<_>>().len(), 10, "{keys:?}");
                met.extend(requests.keys.clone());
            }
            assert!(
                met.iter().all(|key| *key < 1_000) && met.len() > 500,
                "{keys:?} met {}",
                met.len()
            );
        }
    }

    #[test]
    fn no_run_draws_again_what_one_before_it_drew() {
        let drawn = || {
            let mut requests = requests(Operation::Get, Keys::Uniform(1_000_000_000));
            (0..100).map(|number| requests.key(number)).collect::<HashSet<_>>()
        };
        assert_eq!(drawn().intersection(&drawn()).count(), 0);
    }

    #[test]
    fn redis_has_no_pages() {
        let plan =
            Plan { operation: Operation::Page { entries: 5 }, keys: Keys::One(1), value_bytes: 1 };
        assert!(plan.prepare(Dialect::Redis).is_err());
    }
}
