//! Helpers for running the suite from a `#[test]`, and constants that fixtures share.

use std::{io::Write, time::Duration};

use kvstore_types::Timestamp;

use crate::{
    ConformanceReport, FixtureFactory,
    runner::{LARGE_CASES, run_named, run_regular},
};

/// The initial time of the test clocks, which is in late 2026.
pub const START: Timestamp = Timestamp::from_micros(1_795_000_000_000_000);

/// The reclaim interval for test runs in which reclaiming should overlap with every case. It is
/// longer than one reclaim pass, which scans every entry in the reference implementation.
pub const EAGER_RECLAIM_INTERVAL: Option<Duration> = Some(Duration::from_millis(20));

/// The clauses that only a persistent backend can satisfy.
pub const PERSISTENCE_CLAUSES: [&str; 4] = ["C14", "C22", "C26", "C30"];

/// Runs all cases except those of [`run_large_cases`], and panics if any case fails.
pub fn run_suite(factory: FixtureFactory<'_>) -> ConformanceReport {
    assert_passed(runtime().block_on(run_regular(factory, 1)))
}

/// Like [`run_suite`], but runs only every fifth case. This is for the variations of a backend.
pub fn run_sample(factory: FixtureFactory<'_>) {
    assert_passed(runtime().block_on(run_regular(factory, 5)));
}

/// Runs the cases that reach the scan limits, one at a time, and panics if one fails. A backend
/// needs them in only one of its configurations, which must not reclaim expired entries.
pub fn run_large_cases(factory: FixtureFactory<'_>) {
    for name in LARGE_CASES {
        assert_passed(runtime().block_on(run_named(factory, &[name])).expect("the case exists"));
    }
}

/// Prints the report. If any cases failed, panics with their names and clauses.
pub fn assert_passed(report: ConformanceReport) -> ConformanceReport {
    writeln!(std::io::stderr(), "{report}").expect("stderr is writable");
    let failures = report.failures();
    assert!(failures.is_empty(), "{} cases failed:\n{}", failures.len(), failures.join("\n"));
    report
}

/// Returns the store clauses that no passing case covers.
pub fn unproven_store_clauses(report: &ConformanceReport) -> Vec<&'static str> {
    report.unproven().into_iter().filter(|clause| clause.starts_with('C')).collect()
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(4)
        .enable_all()
        .build()
        .expect("a runtime")
}
