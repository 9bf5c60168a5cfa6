//! Holds the measurements of a run, and compares its last quarter with its second. All times are
//! Unix times in seconds, which the application records too.

use std::collections::BTreeSet;
use std::ops::Range;

use super::usage::{RESOURCES, UsageSample};
use crate::summary::print_line;

const RESOURCE_GROWTH_MAX: f64 = 1.15;
const LATENCY_GROWTH_MAX: f64 = 1.5;

#[derive(Default)]
pub(super) struct Timeline {
    pub(super) span: Range<f64>,
    /// Each fault lasts until the cluster is healthy again.
    pub(super) faults: Vec<Range<f64>>,
    pub(super) usage: [Vec<UsageSample>; 3],
    pub(super) requests: Vec<Request>,
}

pub(super) struct Request {
    pub(super) time: f64,
    pub(super) kind: String,
    pub(super) millis: f64,
    pub(super) has_failed: bool,
}

pub(super) fn unix_seconds() -> f64 {
    jiff::Timestamp::now().as_duration().as_secs_f64()
}

/// Returns a quantile of the latency in milliseconds, or NaN if there are no requests.
pub(super) fn latency<'a>(requests: impl Iterator<Item = &'a Request>, quantile: f64) -> f64 {
    let mut millis: Vec<_> = requests.map(|request| request.millis).collect();
    millis.sort_by(f64::total_cmp);
    let rank = (millis.len() as f64 * quantile).ceil() as usize;
    millis.get(rank.saturating_sub(1)).copied().unwrap_or(f64::NAN)
}

impl Timeline {
    /// Divides the run into `count` equal parts, and returns one of them.
    pub(super) fn part(&self, index: u32, count: u32) -> Range<f64> {
        let length = (self.span.end - self.span.start) / f64::from(count);
        let start = self.span.start + length * f64::from(index);
        start..start + length
    }

    /// Prints the comparison, and returns the limits that were exceeded.
    pub(super) fn judge(&self) -> Vec<String> {
        let mut violations = Vec::new();
        print_line("| Measure | Second quarter | Last quarter | Ratio |\n|---|---|---|---|");
        let mut compare = |name: String, limit: f64, measure: &dyn Fn(Range<f64>) -> f64| {
            let (second, last) = (measure(self.part(1, 4)), measure(self.part(3, 4)));
            let ratio = last / second;
            print_line(&format!("| {name} | {second:.1} | {last:.1} | {ratio:.2} |"));
            if ratio > limit || ratio.is_nan() {
                violations.push(format!("{name} grew by a factor of {ratio:.2}"));
            }
        };
        for (name, read) in RESOURCES {
            for (node, samples) in self.usage.iter().enumerate() {
                compare(format!("{name}, node {node}"), RESOURCE_GROWTH_MAX, &|quarter| {
                    let within = samples.iter().filter(|sample| quarter.contains(&sample.time));
                    within.clone().map(read).sum::<f64>() / within.count() as f64
                });
            }
        }
        let within = |quarter: Range<f64>| {
            self.outside_faults().filter(move |request| quarter.contains(&request.time))
        };
        compare("p99 of all requests (ms)".into(), LATENCY_GROWTH_MAX, &|quarter| {
            latency(within(quarter), 0.99)
        });
        // A single kind has too few requests for a stable p99, so these rows have no limit.
        for kind in self.requests.iter().map(|request| &request.kind).collect::<BTreeSet<_>>() {
            compare(format!("p99 of {kind} (ms)"), f64::INFINITY, &|quarter| {
                latency(within(quarter).filter(|request| request.kind == *kind), 0.99)
            });
        }
        let unexplained = self.outside_faults().filter(|request| request.has_failed).count();
        if unexplained > 0 {
            violations.push(format!("{unexplained} requests failed outside the faults"));
        }
        print_line(&format!(
            "{} requests overlapped a fault, {} failed, and the slowest took {:.0} ms",
            self.requests.len() - self.outside_faults().count(),
            self.requests.iter().filter(|request| request.has_failed).count(),
            latency(self.requests.iter(), 1.0)
        ));
        violations
    }

    fn outside_faults(&self) -> impl Iterator<Item = &Request> {
        self.requests.iter().filter(|request| {
            let end = request.time + request.millis / 1000.0;
            self.faults.iter().all(|fault| end < fault.start || request.time > fault.end)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a level run of 100 seconds, whose request at second 80 is slow and fails.
    fn timeline() -> Timeline {
        let times = || (0..100).map(f64::from);
        let sample =
            |time| UsageSample { time, memory_mib: 100.0, disk_mib: 100.0, open_files: 100.0 };
        let request = |time| {
            let has_failed = time == 80.0;
            Request {
                time,
                kind: "jobs".into(),
                millis: if has_failed { 900.0 } else { 9.0 },
                has_failed,
            }
        };
        Timeline {
            span: 0.0..100.0,
            faults: Vec::new(),
            usage: [(); 3].map(|()| times().map(sample).collect()),
            requests: times().map(request).collect(),
        }
    }

    #[test]
    fn only_a_fault_excuses_a_slow_or_failed_request() {
        let mut timeline = timeline();
        assert_eq!(timeline.judge().len(), 2);
        timeline.faults.push(80.5..85.0);
        assert_eq!(timeline.judge(), [""; 0]);
    }

    #[test]
    fn leak_on_one_node_is_a_violation() {
        let mut timeline = timeline();
        timeline.usage[2].iter_mut().for_each(|sample| sample.open_files += sample.time);
        assert_eq!(timeline.judge()[0], "Open files and sockets, node 2 grew by a factor of 1.36");
    }
}
