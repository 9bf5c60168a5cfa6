//! The suite as a `#[test]` runs it, and the constants that fixtures share.

use std::{io::Write, time::Duration};

use kvstore_types::Timestamp;

use crate::{ConformanceReport, Factory, run_all};

/// The time at which the clocks of tests begin: late in 2026.
pub const START: Timestamp = Timestamp::from_micros(1_795_000_000_000_000);

/// How often a store reclaims in the runs that are to meet reclaiming everywhere. Longer than a reclaiming takes, which in the
/// specification looks at every entry.
pub const EAGER_RECLAIM_INTERVAL: Option<Duration> = Some(Duration::from_millis(20));

/// What a backend that keeps nothing can't prove.
pub const PERSISTENCE_CLAUSES: [&str; 4] = ["C14", "C22", "C26", "C30"];

/// Runs every case on a runtime of its own, and panics where one fails.
pub fn run_suite(factory: Factory<'_>) -> ConformanceReport {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(4)
        .enable_all()
        .build()
        .expect("a runtime");
    assert_passed(runtime.block_on(run_all(factory)))
}

/// Prints the report and fails with the name and the clauses of each case that failed.
pub fn assert_passed(report: ConformanceReport) -> ConformanceReport {
    writeln!(std::io::stderr(), "{report}").expect("a place to report to");
    let failures = report.failures();
    assert!(failures.is_empty(), "{} cases failed:\n{}", failures.len(), failures.join("\n"));
    report
}

/// The clauses of stores that no passed case cites.
pub fn unproven_store_clauses(report: &ConformanceReport) -> Vec<&'static str> {
    report.unproven().into_iter().filter(|clause| clause.starts_with('C')).collect()
}
