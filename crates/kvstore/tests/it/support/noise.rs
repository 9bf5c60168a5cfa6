//! Generates incompressible test data that is the same in every run.

use rand::{RngCore as _, SeedableRng as _, rngs::StdRng};

pub(crate) fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}
