//! Draws ranks from a zipfian distribution, in which the n-th rank has the weight 1/n^THETA.
//!
//! A sample takes constant time with the method from Gray et al., "Quickly Generating
//! Billion-Record Synthetic Databases" (SIGMOD 1994). The names `THETA`, `zeta`, `eta` and `alpha`
//! are the paper's.

use rand::RngExt;

/// The zipfian skew used by YCSB. A larger value concentrates the load on fewer records.
pub(super) const THETA: f64 = 0.99;
/// The number of zeta function terms that are summed exactly. The rest are approximated by an
/// integral.
const EXACT_TERMS: u64 = 10_000;

#[derive(Debug, Clone)]
pub(super) struct Zipfian {
    items: u64,
    /// The sum of the weights of all ranks, which turns a weight into a probability.
    zeta: f64,
    /// The constant of the same name in Gray's formula for the ranks after the first two.
    eta: f64,
}

impl Zipfian {
    pub(super) fn new(items: u64) -> Self {
        let zeta = zeta(items);
        let eta = (1.0 - (2.0 / items as f64).powf(1.0 - THETA)) / (1.0 - zeta_of_two() / zeta);
        Self { items, zeta, eta }
    }

    /// Returns a rank from `0..items`. Rank 0 is the most likely one.
    pub(super) fn draw(&self, random: &mut impl RngExt) -> u64 {
        let uniform: f64 = random.random();

        // The first two ranks are drawn exactly. Their cumulative weights are 1 and `zeta_of_two`.
        let scaled = uniform * self.zeta;
        if scaled < 1.0 || self.items == 1 {
            return 0;
        }
        if scaled < zeta_of_two() || self.items == 2 {
            return 1;
        }

        // The other ranks use Gray's approximation of the inverse cumulative distribution.
        let alpha = 1.0 / (1.0 - THETA);
        let fraction_of_items = (self.eta * uniform - self.eta + 1.0).powf(alpha);
        let rank = self.items as f64 * fraction_of_items;
        (rank as u64).min(self.items - 1)
    }
}

/// Returns the sum of the weights of the first two ranks.
fn zeta_of_two() -> f64 {
    1.0 + 0.5_f64.powf(THETA)
}

/// Returns the sum of 1/i^THETA for i up to `items`. Terms after `EXACT_TERMS` are approximated
/// with the Euler-Maclaurin formula, with an error below 1e-9.
pub(super) fn zeta(items: u64) -> f64 {
    let exact = items.min(EXACT_TERMS);
    let sum: f64 = (1..=exact).map(|item| (item as f64).powf(-THETA)).sum();

    let from = exact as f64;
    let to = items as f64;
    let integral = (to.powf(1.0 - THETA) - from.powf(1.0 - THETA)) / (1.0 - THETA);
    let endpoint_correction = (to.powf(-THETA) - from.powf(-THETA)) / 2.0;
    sum + integral + endpoint_correction
}
