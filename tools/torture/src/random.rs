//! Derives the random choices of a run from one seed.
//!
//! A seed fixes the faults and the sequences that the clients draw from, but not how concurrent
//! requests interleave. Key prefixes do not use it, because they must differ between runs on an
//! external database.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::panic::Location;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;

static SEED: AtomicU64 = AtomicU64::new(0);

pub(crate) fn set_seed(seed: u64) {
    SEED.store(seed, Ordering::Relaxed);
}

pub(crate) fn seed() -> u64 {
    SEED.load(Ordering::Relaxed)
}

/// Returns a new generator. Each call site has its own sequence, so that the number of requests
/// that the clients manage to send does not change which faults are injected.
#[track_caller]
pub(crate) fn rng() -> SmallRng {
    static CALLS: Mutex<BTreeMap<&Location<'_>, u64>> = Mutex::new(BTreeMap::new());
    let site = Location::caller();
    let call = *CALLS.lock().entry(site).and_modify(|calls| *calls += 1).or_default();
    SmallRng::seed_from_u64(BuildHasherDefault::<DefaultHasher>::new().hash_one((
        seed(),
        site,
        call,
    )))
}
