//! Collects the result of each test, prints the results as a table, and determines the exit code.

use std::io::Write as _;
use std::process::ExitCode;

/// The result of a test.
pub(crate) enum TestReport {
    /// No violation was found. The string summarizes what the test covered.
    Passed(String),
    /// The test found these violations.
    Failed(Vec<String>),
    /// The test cannot run on this machine, for the given reason.
    NotRun(String),
}

/// The results so far, in order.
#[derive(Default)]
pub(crate) struct TortureSummary {
    rows: Vec<(&'static str, TestReport)>,
}

/// The maximum number of violations to print per test.
const MAX_VIOLATIONS_SHOWN: usize = 20;

impl TortureSummary {
    /// Adds a result. An error in the test itself counts as a failure, because the test has not
    /// verified anything.
    pub(crate) fn add(&mut self, test_name: &'static str, result: anyhow::Result<TestReport>) {
        let report = result.unwrap_or_else(|error| {
            TestReport::Failed(vec![format!("the test was aborted: {error:#}")])
        });
        print_line(&format!("{test_name}: {}", report.line()));
        if let TestReport::Failed(violations) = &report {
            for violation in violations.iter().take(MAX_VIOLATIONS_SHOWN) {
                print_line(&format!("  - {violation}"));
            }
        }
        self.rows.push((test_name, report));
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.rows.iter().any(|(_, report)| matches!(report, TestReport::Failed(_)))
    }

    /// Prints the table and returns the exit code.
    pub(crate) fn print(&self) -> ExitCode {
        print_line("\n| Test | Result |\n|---|---|");
        for (test_name, report) in &self.rows {
            print_line(&format!("| {test_name} | {} |", report.line()));
        }
        for (test_name, report) in &self.rows {
            if let TestReport::NotRun(reason) = report {
                print_line(&format!("NOT RUN: {test_name}: {reason}"));
            }
        }
        ExitCode::from(self.exit_code())
    }

    fn exit_code(&self) -> u8 {
        let not_run = self.rows.iter().any(|(_, report)| matches!(report, TestReport::NotRun(_)));
        match (self.has_failed(), not_run || self.rows.is_empty()) {
            (true, _) => 1,
            (false, true) => 3,
            (false, false) => 0,
        }
    }
}

impl TestReport {
    /// Returns `Passed` with `summary` if there are no violations, and `Failed` otherwise.
    pub(crate) fn new(violations: Vec<String>, summary: String) -> TestReport {
        if violations.is_empty() {
            TestReport::Passed(summary)
        } else {
            TestReport::Failed(violations)
        }
    }

    /// Adds violations to the result.
    pub(crate) fn with_violations(self, more: Vec<String>) -> TestReport {
        match self {
            TestReport::Failed(mut violations) => {
                violations.extend(more);
                TestReport::Failed(violations)
            }
            report if more.is_empty() => report,
            _ => TestReport::Failed(more),
        }
    }

    fn line(&self) -> String {
        match self {
            TestReport::Passed(summary) => format!("passed: {summary}"),
            TestReport::Failed(violations) => format!("FAILED: {} violations", violations.len()),
            TestReport::NotRun(reason) => format!("NOT RUN: {reason}"),
        }
    }
}

/// Prints a line to stdout. Write errors such as a closed pipe are ignored so that the run
/// continues.
pub(crate) fn print_line(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Returns the result for a test that cannot run on this machine.
pub(crate) fn not_run(reason: impl std::fmt::Display) -> anyhow::Result<TestReport> {
    Ok(TestReport::NotRun(reason.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exit_code(reports: Vec<TestReport>) -> u8 {
        TortureSummary { rows: reports.into_iter().map(|report| ("part", report)).collect() }
            .exit_code()
    }

    #[test]
    fn exit_code_distinguishes_failed_from_not_run() {
        let passed = || TestReport::Passed(String::new());
        assert_eq!(exit_code(vec![passed(), passed()]), 0);
        assert_eq!(exit_code(vec![passed(), TestReport::NotRun(String::new())]), 3);
        assert_eq!(
            exit_code(vec![
                TestReport::NotRun(String::new()),
                TestReport::Failed(vec![String::new()])
            ]),
            1
        );
        assert_eq!(exit_code(vec![]), 3, "nothing ran");
    }
}
