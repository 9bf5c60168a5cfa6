//! Formats the benchmark results as a table or as JSON.

use std::{collections::BTreeMap, time::Duration};

use comfy_table::{CellAlignment, ContentArrangement, Table, presets};
use indicatif::HumanCount;
use serde::Serialize;

use super::{
    distribution::RecordDistribution,
    kind_report::{KindReport, per_second, rounded},
    stats::{BenchOutcome, BenchStats},
    workload::Workload,
};
use crate::terminal::escapes::escape_for_terminal;

#[derive(Debug, Serialize)]
pub(super) struct WorkloadReport {
    #[serde(flatten)]
    header: ReportHeader,
    seconds: f64,
    operations: u64,
    per_second: f64,
    errors: u64,
    /// The number of operations that were due but never sent.
    unsent: u64,
    kinds: BTreeMap<&'static str, KindReport>,
    #[serde(skip)]
    first_errors: Vec<String>,
}

/// The benchmark parameters and the results of the load phase.
#[derive(Debug, Serialize)]
pub(super) struct ReportHeader {
    pub(super) url: String,
    pub(super) workload: Workload,
    pub(super) distribution: RecordDistribution,
    pub(super) records: u64,
    pub(super) value_bytes: usize,
    pub(super) connections: usize,
    pub(super) seed: u64,
    #[serde(rename = "loop")]
    pub(super) pacing: Pacing,
    /// The target number of operations per second in an open loop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) rate: Option<u32>,
    pub(super) interrupted: bool,
    /// The results of the load phase, unless it was skipped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) load: Option<LoadReport>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Pacing {
    Closed,
    Open,
}

#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct LoadReport {
    records: u64,
    seconds: f64,
    per_second: f64,
}

impl Pacing {
    const fn explanation(self) -> &'static str {
        match self {
            Self::Closed => {
                "closed loop: a connection waits for its answer before it asks again, which hides \
                 queueing; --rate shows it"
            }
            Self::Open => "open loop: latency counts from the time at which an operation was due",
        }
    }
}

impl LoadReport {
    pub(super) fn new(records: u64, elapsed: Duration) -> Self {
        Self {
            records,
            seconds: rounded(elapsed.as_secs_f64()),
            per_second: per_second(records, elapsed),
        }
    }
}

impl WorkloadReport {
    pub(super) fn new(header: ReportHeader, outcome: &BenchOutcome) -> Self {
        let BenchOutcome { stats, elapsed, unsent } = outcome;
        let kinds = stats
            .by_kind()
            .map(|(kind, kind_stats)| (kind.name(), KindReport::new(kind, kind_stats, *elapsed)))
            .collect();

        Self {
            header,
            seconds: rounded(elapsed.as_secs_f64()),
            operations: stats.succeeded(),
            per_second: per_second(stats.succeeded(), *elapsed),
            errors: stats.failed(),
            unsent: *unsent,
            kinds,
            first_errors: describe_first_errors(stats),
        }
    }

    /// Returns whether at least one operation was attempted and none succeeded.
    pub(super) const fn all_failed(&self) -> bool {
        self.operations == 0 && self.errors > 0
    }

    pub(super) fn text(&self) -> String {
        let mut lines = vec![self.headline()];
        if let Some(load) = self.header.load {
            lines.push(format!(
                "loaded {} records in {:.1} s ({}/s)",
                HumanCount(load.records),
                load.seconds,
                HumanCount(load.per_second as u64)
            ));
        }

        lines.push(format!(
            "{} operations in {:.1} s ({}/s), {} errors{}",
            HumanCount(self.operations),
            self.seconds,
            HumanCount(self.per_second as u64),
            HumanCount(self.errors),
            if self.header.interrupted { ", interrupted" } else { "" }
        ));

        lines.push(self.table());
        lines.extend(self.notes());
        lines.extend(self.kinds.iter().filter_map(|(name, kind)| kind.histogram(name)));

        lines.push(self.header.pacing.explanation().to_owned());
        lines.join("\n") + "\n"
    }

    fn headline(&self) -> String {
        let pacing = match self.header.rate {
            Some(rate) => format!("{rate} operations/s"),
            None => "as fast as they are answered".to_owned(),
        };

        format!(
            "workload {} on {}: {} records of {} bytes, {}, {} connections, {pacing}, seed {}",
            self.header.workload.letter(),
            self.header.url,
            HumanCount(self.header.records),
            self.header.value_bytes,
            self.header.distribution.name(),
            self.header.connections,
            self.header.seed
        )
    }

    fn table(&self) -> String {
        let mut table = Table::new();
        // Never wrap numeric columns.
        table
            .load_style(presets::UTF8_HORIZONTAL_ONLY)
            .set_content_arrangement(ContentArrangement::Disabled);
        table.set_header([
            "OPERATION",
            "COUNT",
            "PER S",
            "P50",
            "P95",
            "P99",
            "P99.9",
            "MAX",
            "ERRORS",
        ]);

        table.add_rows(self.kinds.iter().map(|(name, kind)| kind.row(name)));
        // All columns after the name of the operation hold numbers.
        for column in table.column_iter_mut().skip(1) {
            column.set_cell_alignment(CellAlignment::Right);
        }
        table.to_string()
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = self.first_errors.clone();
        for kind in self.kinds.values() {
            if let Some(retries) = kind.retries {
                notes.push(format!(
                    "{} retries: another write came between the read and the write",
                    HumanCount(retries)
                ));
            }
            if let Some(entries) = kind.entries {
                notes.push(format!("{} entries scanned", HumanCount(entries)));
            }
        }

        if self.unsent > 0 {
            notes.push(format!(
                "{} operations were due and never sent: the rate is more than the server, or {} \
                 connections, can do",
                HumanCount(self.unsent),
                self.header.connections
            ));
        }
        notes
    }
}

/// Returns one line for each kind of error, with its count and its first message.
fn describe_first_errors(stats: &BenchStats) -> Vec<String> {
    let mut lines = Vec::new();
    for (kind, kind_stats) in stats.by_kind() {
        for (label, errors) in &kind_stats.errors {
            // Escape the message, because it comes from the server and may contain data written by
            // other users.
            let first = escape_for_terminal(&errors.first);
            let count = HumanCount(errors.count);
            lines.push(format!("{count} × {label} ({}), first: {first}", kind.name()));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::bench::{
        kind_report::format_micros,
        operation::{OperationCounts, OperationFailure},
        stats::BenchStats,
        workload::OperationKind,
    };

    fn report(results: Vec<Result<OperationCounts, OperationFailure>>) -> WorkloadReport {
        let mut tally = BenchStats::new(Workload::F.mix()).expect("room");
        for result in results {
            tally.add(OperationKind::ReadModifyWrite, Duration::from_millis(3), result);
        }
        let head = ReportHeader {
            url: "http://here".into(),
            workload: Workload::F,
            distribution: RecordDistribution::Zipfian,
            records: 10,
            value_bytes: 100,
            connections: 4,
            seed: 1,
            pacing: Pacing::Closed,
            rate: None,
            interrupted: false,
            load: None,
        };
        WorkloadReport::new(
            head,
            &BenchOutcome { stats: tally, elapsed: Duration::from_secs(2), unsent: 7 },
        )
    }

    #[test]
    fn report_detects_total_failure_and_shows_the_cause() {
        let failure = || {
            Err(OperationFailure { kind: "HTTP 503".into(), text: "too busy".into(), retries: 0 })
        };
        let failed = report(vec![failure(), failure()]);
        let text = failed.text();
        assert!(
            failed.all_failed()
                && text.contains("2 × HTTP 503 (read-modify-write), first: too busy"),
            "{text}"
        );
        assert!(text.contains("7 operations were due and never sent"), "{text}");
        let some = report(vec![failure(), Ok(OperationCounts { retries: 3, entries: 0 })]);
        let text = some.text();
        assert!(!some.all_failed() && text.contains("3 retries"), "{text}");
        assert!(
            text.contains("latency of read-modify-write:\n2.05 ms to 4.10 ms  █")
                && text.matches("latency of").count() == 1,
            "{text}"
        );
        let json = serde_json::to_value(&some).expect("JSON");
        let buckets = json.pointer("/kinds/read-modify-write/buckets").expect("buckets");
        assert_eq!(
            *buckets,
            serde_json::json!([{"from_us": 2048, "to_us": 4096, "count": 1}]),
            "{json}"
        );
        assert!(!report(Vec::new()).all_failed(), "no operation was attempted");
    }

    #[test]
    fn durations_are_formatted_with_a_suitable_unit() {
        let shown = [0, 999, 1_000, 9_990, 12_345, 2_345_000].map(format_micros);
        assert_eq!(shown, ["0 µs", "999 µs", "1.00 ms", "9.99 ms", "12 ms", "2.35 s"]);
    }
}
