//! Generates incompressible test data that is the same in every run.

use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

pub(crate) fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

/// Returns the seed of the property tests, which `make test-random` varies.
#[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
pub(crate) fn seed() -> u64 {
    std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().expect("a number"))
}
