//! The results for one kind of operation, such as reads, as JSON fields, a table row and a
//! histogram.

use std::{collections::BTreeMap, time::Duration};

use indicatif::HumanCount;
use serde::Serialize;

use super::{stats::OperationStats, workload::OperationKind};

/// The width of the longest histogram bar, in columns.
const BAR_COLUMNS: u64 = 40;

#[derive(Debug, Serialize)]
pub(super) struct KindReport {
    count: u64,
    per_second: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    latency_us: Option<LatencyPercentiles>,
    buckets: Vec<LatencyBucket>,
    errors: u64,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    errors_by_kind: BTreeMap<String, u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) retries: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) entries: Option<u64>,
}

#[derive(Debug, Serialize)]
struct LatencyPercentiles {
    p50: u64,
    p95: u64,
    p99: u64,
    p999: u64,
    max: u64,
}

/// Operations that took at least `from_us` microseconds, and less than `to_us`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
struct LatencyBucket {
    from_us: u64,
    to_us: u64,
    count: u64,
}

impl KindReport {
    pub(super) fn new(kind: OperationKind, stats: &OperationStats, elapsed: Duration) -> Self {
        let latencies = &stats.latencies;
        let latency = LatencyPercentiles {
            p50: latencies.value_at_quantile(0.5),
            p95: latencies.value_at_quantile(0.95),
            p99: latencies.value_at_quantile(0.99),
            p999: latencies.value_at_quantile(0.999),
            max: latencies.max(),
        };

        let buckets = stats
            .log2_buckets()
            .into_iter()
            .map(|(from_us, count)| LatencyBucket { from_us, to_us: from_us * 2, count })
            .collect();
        let errors_by_kind =
            stats.errors.iter().map(|(label, errors)| (label.clone(), errors.count)).collect();

        Self {
            count: latencies.len(),
            per_second: per_second(latencies.len(), elapsed),
            latency_us: (!latencies.is_empty()).then_some(latency),
            buckets,
            errors: stats.failed(),
            errors_by_kind,
            retries: (kind == OperationKind::ReadModifyWrite).then_some(stats.retries),
            entries: (kind == OperationKind::Scan).then_some(stats.entries),
        }
    }

    /// Draws one bar per bucket. Returns `None` if no operation succeeded.
    pub(super) fn histogram(&self, name: &str) -> Option<String> {
        let max_count = self.buckets.iter().map(|bucket| bucket.count).max()?;
        if max_count == 0 {
            return None;
        }

        let bars = self.buckets.iter().map(|bucket| {
            let columns = (bucket.count * BAR_COLUMNS).div_ceil(max_count);
            let percent = bucket.count as f64 * 100.0 / self.count.max(1) as f64;
            let range =
                format!("{} to {}", format_micros(bucket.from_us), format_micros(bucket.to_us));
            format!("{range:>18}  {:<40}  {percent:.2} %", "█".repeat(columns as usize))
        });
        Some(format!("latency of {name}:\n{}", bars.collect::<Vec<_>>().join("\n")))
    }

    pub(super) fn row(&self, name: &str) -> Vec<String> {
        let latencies = match self.latency_us {
            Some(LatencyPercentiles { p50, p95, p99, p999, max }) => {
                [p50, p95, p99, p999, max].map(format_micros)
            }
            None => ["-"; 5].map(str::to_owned),
        };

        let mut row = vec![
            name.to_owned(),
            HumanCount(self.count).to_string(),
            HumanCount(self.per_second as u64).to_string(),
        ];
        row.extend(latencies);
        row.push(HumanCount(self.errors).to_string());
        row
    }
}

/// Formats a duration in microseconds with a suitable unit.
pub(super) fn format_micros(micros: u64) -> String {
    match micros {
        0..1_000 => format!("{micros} µs"),
        1_000..10_000 => format!("{:.2} ms", micros as f64 / 1_000.0),
        10_000..1_000_000 => format!("{:.0} ms", micros as f64 / 1_000.0),
        _ => format!("{:.2} s", micros as f64 / 1_000_000.0),
    }
}

pub(super) fn per_second(count: u64, elapsed: Duration) -> f64 {
    // The minimum prevents a division by zero.
    let seconds = elapsed.as_secs_f64().max(0.000_001);
    rounded(count as f64 / seconds)
}

/// Rounds to three decimal places.
pub(super) fn rounded(number: f64) -> f64 {
    (number * 1_000.0).round() / 1_000.0
}
