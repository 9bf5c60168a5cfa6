//! Aggregates a workload's results over its rounds: closed-loop throughput and latency percentiles,
//! open-loop latencies at a fixed rate, and the ratio between two servers.

use std::fmt;

use serde::Serialize;

use crate::{load::LoadSample, usage::ResourceUsage};

/// The results of one workload on one server in a closed loop.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Measurement {
    pub(crate) load: String,
    pub(crate) peer: &'static str,
    pub(crate) connections: usize,
    pub(crate) generator: &'static str,
    pub(crate) unit: &'static str,
    pub(crate) rounds: Vec<f64>,
    pub(crate) median: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    /// This and the following fields are `None` if the load generator does not report them.
    pub(crate) p90_us: Option<f64>,
    pub(crate) p999_us: Option<f64>,
    pub(crate) usage: Option<ResourceUsage>,
    /// The server's CPU time per request, in microseconds.
    pub(crate) server_us: Option<f64>,
}

/// The latencies of one workload on one server in an open loop, measured from the intended send
/// times.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct LatencyMeasurement {
    pub(crate) load: String,
    pub(crate) peer: &'static str,
    pub(crate) connections: usize,
    pub(crate) percent_of_peak: u32,
    /// The rate of the whole workload. `sample` may cover only its reads or only its writes.
    pub(crate) per_second: f64,
    pub(crate) sample: LoadSample,
}

/// The unit of a rate, and the number of such units in one request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RateUnit {
    pub(crate) name: &'static str,
    pub(crate) per_request: f64,
}

/// The speedup of one measurement over another, computed per round.
///
/// The two measurements of a round run close together in time, so a temporary slowdown of the
/// machine affects both and cancels out. A ratio of the two medians could instead compare a slow
/// period with a fast one.
#[derive(Debug)]
pub(crate) struct SpeedupRatio {
    /// The median rates of the two measurements.
    ours: f64,
    theirs: f64,
    rounds: Vec<f64>,
}

impl SpeedupRatio {
    /// Returns the median of the per-round ratios, or NaN if there are no rounds.
    pub(crate) fn median(&self) -> f64 {
        median(&self.rounds)
    }
}

/// Formats both median rates and the ratio of each round.
impl fmt::Display for SpeedupRatio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.0} vs. {:.0} per second; ratios per round:", self.ours, self.theirs)?;
        self.rounds.iter().try_for_each(|ratio| write!(f, " {ratio:.2}"))
    }
}

pub(crate) const REQUESTS: RateUnit = RateUnit { name: "requests", per_request: 1.0 };

impl Measurement {
    /// Returns the ratio of this rate to the rate of `other`.
    pub(crate) fn ratio_to(&self, other: &Self) -> SpeedupRatio {
        let rounds =
            self.rounds.iter().zip(&other.rounds).map(|(ours, theirs)| ours / theirs).collect();
        SpeedupRatio { ours: self.median, theirs: other.median, rounds }
    }

    /// Aggregates the rounds of a workload. Rates and latencies are medians over the rounds.
    pub(crate) fn of(
        load: &str,
        peer: &'static str,
        connections: usize,
        unit: RateUnit,
        samples: &[LoadSample],
    ) -> Self {
        let all = |of: fn(&LoadSample) -> f64| samples.iter().map(of).collect::<Vec<f64>>();
        let median_of = |of: fn(&LoadSample) -> Option<f64>| -> Option<f64> {
            let reported: Option<Vec<f64>> = samples.iter().map(of).collect();
            reported.filter(|reported| !reported.is_empty()).map(|reported| median(&reported))
        };
        let rounds: Vec<f64> = all(|sample| sample.per_second)
            .into_iter()
            .map(|rate| rate * unit.per_request)
            .collect();
        Self {
            load: load.to_owned(),
            peer,
            connections,
            generator: "kvstore-bench",
            unit: unit.name,
            median: median(&rounds),
            rounds,
            p50_us: median(&all(|sample| sample.p50_us)),
            p99_us: median(&all(|sample| sample.p99_us)),
            p90_us: median_of(|sample| sample.p90_us),
            p999_us: median_of(|sample| sample.p999_us),
            usage: usage(samples),
            server_us: median_of(|sample| {
                sample.usage.map(|usage| usage.server_cores * 1e6 / sample.per_second)
            }),
        }
    }
}

/// Combines the resource usage of all rounds. CPU usage is the median over the rounds, and memory
/// usage is taken from the last round.
fn usage(samples: &[LoadSample]) -> Option<ResourceUsage> {
    let reported: Vec<ResourceUsage> =
        samples.iter().map(|sample| sample.usage).collect::<Option<_>>()?;
    let median_of =
        |of: fn(&ResourceUsage) -> f64| median(&reported.iter().map(of).collect::<Vec<f64>>());
    let last = reported.last()?;
    Some(ResourceUsage {
        server_cores: median_of(|usage| usage.server_cores),
        generator_cores: median_of(|usage| usage.generator_cores),
        ..*last
    })
}

/// Returns the median, which is the mean of the middle two for an even number of values, and NaN
/// for none.
pub(crate) fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    let at = |index: usize| sorted.get(index).copied().unwrap_or(f64::NAN);
    if sorted.len() % 2 == 1 {
        at(middle)
    } else {
        f64::midpoint(at(middle.wrapping_sub(1)), at(middle))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_handles_odd_even_and_empty_input() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(&[4.0, 1.0]), 2.5);
        assert!(median(&[]).is_nan());
    }
}
