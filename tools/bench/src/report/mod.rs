//! The benchmark report, which provides Markdown tables, JSON, an SVG chart, and the exit code.

mod chart;
mod finding;
mod measurement;
mod tables;

use std::{io::Write, path::Path, process::ExitCode};

use anyhow::{Context, Result};
use serde::Serialize;

use self::finding::Finding;
pub(crate) use self::measurement::{
    LatencyMeasurement, Measurement, REQUESTS, RateUnit, SpeedupRatio, median,
};
use crate::{figures::Figure, machine::Machine, progress::progress};

/// A measurement that could not run.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct SkippedMeasurement {
    what: String,
    why: String,
}

/// The results of a benchmark run.
#[derive(Debug, Serialize)]
pub(crate) struct BenchReport {
    pub(crate) command: &'static str,
    pub(crate) machine: Machine,
    pub(crate) settings: Vec<(&'static str, String)>,
    pub(crate) measurements: Vec<Measurement>,
    pub(crate) latencies: Vec<LatencyMeasurement>,
    pub(crate) findings: Vec<Finding>,
    missing: Vec<SkippedMeasurement>,
}

impl BenchReport {
    pub(crate) const fn new(
        command: &'static str,
        machine: Machine,
        settings: Vec<(&'static str, String)>,
    ) -> Self {
        Self {
            command,
            machine,
            settings,
            measurements: Vec::new(),
            latencies: Vec::new(),
            findings: Vec::new(),
            missing: Vec::new(),
        }
    }

    /// Returns the ratio of two servers' rates under the same workload, if both were measured.
    pub(crate) fn ratio(
        &self,
        load: &str,
        [peer, other]: [&str; 2],
        connections: usize,
    ) -> Option<SpeedupRatio> {
        Some(self.measurement(load, peer, connections)?.ratio_to(self.measurement(
            load,
            other,
            connections,
        )?))
    }

    fn measurement(&self, load: &str, peer: &str, connections: usize) -> Option<&Measurement> {
        self.measurements.iter().find(|found| {
            found.load == load && found.peer == peer && found.connections == connections
        })
    }

    pub(crate) fn record(&mut self, subject: Figure, figure: f64, detail: impl Into<String>) {
        self.findings.push(Finding { subject, figure, detail: detail.into() });
    }

    /// Records why a measurement could not run. Duplicates are ignored.
    pub(crate) fn record_skipped(&mut self, what: &str, why: impl Into<String>) {
        let why = why.into();
        progress!("{what} NOT RUN: {why}");
        if !self.missing.iter().any(|missing| missing.what == what && missing.why == why) {
            self.missing.push(SkippedMeasurement { what: what.to_owned(), why });
        }
    }

    /// Returns 3 if a measurement did not run, and 0 otherwise.
    pub(crate) fn exit_code(&self) -> ExitCode {
        if self.missing.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(3) }
    }

    /// Prints the tables.
    pub(crate) fn print(&self, out: &mut dyn Write) -> Result<()> {
        writeln!(out, "{}", self.machine)?;
        for (name, value) in &self.settings {
            writeln!(out, "{name}: {value}")?;
        }
        if !self.measurements.is_empty() {
            writeln!(
                out,
                "\nThroughput (closed loop)\n{}",
                tables::measurements(&self.measurements, |of| self.kvstore_ratio(of))
            )?;
        }
        if !self.latencies.is_empty() {
            writeln!(
                out,
                "\nLatency at a fixed rate (open loop, from the intended send time)\n{}",
                tables::latencies(&self.latencies)
            )?;
            if tables::is_any_saturated(&self.latencies) {
                writeln!(out, "{}", tables::SATURATION_NOTE)?;
            }
        }
        if !self.findings.is_empty() {
            writeln!(out, "\n{}", tables::findings(&self.findings))?;
        }
        for SkippedMeasurement { what, why } in &self.missing {
            writeln!(out, "\nNOT RUN {what}: {why}")?;
        }
        Ok(())
    }

    /// Writes the report as JSON.
    pub(crate) fn save(&self, path: &Path) -> Result<()> {
        std::fs::write(path, serde_json::to_vec_pretty(self)?)
            .with_context(|| format!("writing {}", path.display()))
    }

    /// Writes the rates as an SVG chart.
    pub(crate) fn draw(&self, path: &Path) -> Result<()> {
        std::fs::write(path, chart::draw(&self.measurements))
            .with_context(|| format!("writing {}", path.display()))
    }

    /// Returns kvstore's rate divided by the rate of `measurement`, under the same workload.
    fn kvstore_ratio(&self, measurement: &Measurement) -> Option<f64> {
        self.ratio(&measurement.load, ["kvstore", measurement.peer], measurement.connections)
            .map(|ratio| ratio.median())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{figures, load::LoadSample, usage::ResourceUsage};

    fn report() -> BenchReport {
        let mut report =
            BenchReport::new("bench", Machine::detect(), vec![("rounds", "3".to_owned())]);
        for (peer, rates) in [("kvstore", [50.0, 80.0, 60.0]), ("redis", [100.0, 90.0, 120.0])] {
            let usage = Some(ResourceUsage {
                server_cores: 1.2,
                generator_cores: 0.6,
                resident: 70 << 20,
                anonymous: 50 << 20,
            });
            let sample = LoadSample {
                requests: 1,
                per_second: 0.0,
                p50_us: 10.0,
                p99_us: 20.0,
                p90_us: Some(15.0),
                p999_us: None,
                usage,
            };
            let samples = rates.map(|per_second| LoadSample { per_second, ..sample });
            report.measurements.push(Measurement::of("put", peer, 64, REQUESTS, &samples));
        }
        report
    }

    #[test]
    fn ratio_is_the_median_of_per_round_ratios() {
        let report = report();
        let ratio = report.ratio("put", ["kvstore", "redis"], 64).unwrap();
        assert_eq!(
            (ratio.median(), ratio.to_string().as_str()),
            (0.5, "60 vs. 100 per second; ratios per round: 0.50 0.89 0.50")
        );
        assert!(report.ratio("put", ["kvstore", "redis"], 1).is_none());
        let text =
            tables::measurements(&report.measurements, |of| report.kvstore_ratio(of)).to_string();
        let redis = text.lines().find(|line| line.contains("redis")).unwrap();
        for cell in [" 0.50 ", " 1.20 ", " 73 ", " 0.020 ", " 12000.0 "] {
            assert!(redis.contains(cell), "{cell} in {text}");
        }
    }

    #[test]
    fn chart_shows_only_workloads_that_all_peers_ran() {
        let mut report = report();
        assert!(
            !chart::draw(&report.measurements).contains("put"),
            "the chart should omit a workload that etcd did not run"
        );
        let etcd = Measurement { peer: "etcd", median: 30.0, ..report.measurements[0].clone() };
        report.measurements.push(etcd);
        let svg = chart::draw(&report.measurements);
        for part in [
            ">put</text>",
            ">kvstore</text>",
            ">60</text>",
            ">100</text>",
            "width=\"540\"",
            ">etcd</text>",
            ">30</text>",
        ] {
            assert!(svg.contains(part), "{part} in {svg}");
        }
    }

    #[test]
    fn skipped_peer_is_reported_once_and_sets_the_exit_code() {
        let mut report = report();
        assert_eq!(report.exit_code(), ExitCode::SUCCESS);
        report.record_skipped("etcd", "it is not installed");
        report.record_skipped("etcd", "it is not installed");
        assert_eq!((report.exit_code(), report.missing.len()), (ExitCode::from(3), 1));
        let mut text = Vec::new();
        report.print(&mut text).unwrap();
        assert!(String::from_utf8(text).unwrap().contains("NOT RUN etcd: it is not installed"));
    }

    #[test]
    fn table_and_json_contain_the_same_findings() {
        let mut report = report();
        report.record(figures::PUT_64, 0.8, "800 against 1000");
        report.record_skipped(figures::REOPEN.name, "no time");
        let mut text = Vec::new();
        report.print(&mut text).unwrap();
        let text = String::from_utf8(text).unwrap();
        for part in ["0.800 x", "800 against 1000", "NOT RUN", "no time"] {
            assert!(text.contains(part), "{part} in {text}");
        }
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["findings"][0]["name"], "put-64");
        assert_eq!(json["findings"][0]["figure"], 0.8);
        assert_eq!(json["missing"][0]["why"], "no time");
    }
}
