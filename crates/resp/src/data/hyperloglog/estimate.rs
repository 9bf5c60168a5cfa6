//! Estimates the number of elements in a HyperLogLog counter, as Redis does. This is the improved
//! raw estimate from Otmar Ertl's "New cardinality estimation algorithms for HyperLogLog sketches"
//! (2017), whose names `m`, `z`, `sigma` and `tau` the code keeps.

pub(super) const INDEX_BITS: u32 = 14;
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;
pub(super) const RANK_MAX: usize = 64 - INDEX_BITS as usize + 1;

/// `histogram` has the number of registers with each rank.
pub(super) fn estimate_count(histogram: [u32; RANK_MAX + 1]) -> u64 {
    let m = REGISTERS as f64;
    let [empty, ref middle @ .., full] = histogram.map(f64::from);

    // The repeated halving weights the count of each rank k with 2^-k.
    let mut z = m * tau((m - full) / m);
    for count in middle.iter().rev() {
        z = (z + count) / 2.0;
    }
    z += m * sigma(empty / m);

    let alpha = 0.5 / std::f64::consts::LN_2;
    (alpha * m * m / z).round() as u64
}

/// The correction for empty registers. The series converges long before 64 terms.
fn sigma(x: f64) -> f64 {
    if x >= 1.0 {
        return f64::INFINITY;
    }

    let mut sum = x;
    let mut power = x;
    for k in 0..64 {
        power *= power;
        sum += power * 2_f64.powi(k);
    }
    sum
}

/// The correction for registers with the highest rank.
fn tau(x: f64) -> f64 {
    let mut sum = 1.0 - x;
    let mut root = x;
    for k in 1..64 {
        root = root.sqrt();
        sum -= (1.0 - root).powi(2) * 0.5_f64.powi(k);
    }
    sum / 3.0
}
