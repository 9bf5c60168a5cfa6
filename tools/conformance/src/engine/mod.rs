//! The conformance suite for storage engines. It covers clauses E1 to E3 and the behavior that a
//! committer relies on below a [`Store`](kvstore_storage::Store).
//!
//! An engine provides an [`EngineFixture`], and [`run_all`] creates a fresh fixture for each case.
//! The cases are synchronous, like the engines.

mod checkpoints;
mod grouping;
mod harness;
mod reclaiming;

use std::{
    sync::{Arc, mpsc},
    time::Duration,
};

use self::harness::EngineHarness;
pub use self::harness::{EngineCase, EngineFixture};
use super::{CaseResult, CaseVerdict, ConformanceReport, runner::CASE_SECONDS_MAX};

/// Creates a fresh fixture for a case.
pub type EngineFactory<'a> = &'a dyn Fn() -> Arc<dyn EngineFixture>;

/// Returns all cases in the order in which they run.
#[must_use]
pub fn cases() -> Vec<EngineCase> {
    [grouping::CASES, checkpoints::CASES, reclaiming::CASES].concat()
}

/// Runs each case on a separate thread with a timeout. A panic or a hang fails only that case.
#[must_use]
pub fn run_all(factory: EngineFactory<'_>) -> ConformanceReport {
    let case_results = cases()
        .iter()
        .map(|case| CaseResult {
            name: case.name,
            clauses: case.clauses,
            verdict: run_case(case, factory()),
        })
        .collect();
    ConformanceReport { backend: format!("{} (engine)", factory().name()), results: case_results }
}

fn run_case(case: &EngineCase, fixture: Arc<dyn EngineFixture>) -> CaseVerdict {
    let (sender, receiver) = mpsc::channel();
    let run = case.run;
    let thread =
        std::thread::spawn(move || sender.send(EngineHarness::open(fixture).and_then(run)));
    match receiver.recv_timeout(Duration::from_secs(CASE_SECONDS_MAX)) {
        Ok(result) => result.into(),
        Err(mpsc::RecvTimeoutError::Timeout) => {
            CaseVerdict::Failed(format!("timed out after {CASE_SECONDS_MAX} seconds"))
        }
        Err(mpsc::RecvTimeoutError::Disconnected) => {
            let panic = thread.join().err().and_then(|panic| panic.downcast::<String>().ok());
            CaseVerdict::Failed(format!(
                "the case panicked: {}",
                panic.map_or_else(String::new, |message| *message)
            ))
        }
    }
}
