//! Runs each case on a fresh fixture, in a separate task with a timeout. A panic or a hang fails
//! only that case. Several cases run concurrently, because most of them wait for a disk or a
//! database.

use std::{future::Future, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};

use super::{
    CaseError, CaseResult, CaseVerdict, ConformanceCase, ConformanceReport, FixtureFactory, cases,
    test_store::TestStore,
};

/// A case that takes longer is considered hung. The slowest case takes a few seconds on a busy
/// machine.
pub(super) const CASE_SECONDS_MAX: u64 = 120;
const CONCURRENT_CASES: usize = 4;

/// These cases write 140,000 keys between them, which would starve any concurrent case.
pub(super) const LARGE_CASES: [&str; 2] =
    ["page_ends_at_its_scan_budget", "filtered_scan_advances_without_matches"];

/// Runs every `step`th case, except the large ones.
pub(super) async fn run_regular(factory: FixtureFactory<'_>, step: usize) -> ConformanceReport {
    run(
        factory,
        cases()
            .into_iter()
            .filter(|case| !LARGE_CASES.contains(&case.name))
            .step_by(step)
            .collect(),
    )
    .await
}

/// Runs the cases with these names.
///
/// # Errors
/// Fails if a name does not match any case.
pub async fn run_named(
    factory: FixtureFactory<'_>,
    names: &[&str],
) -> Result<ConformanceReport, CaseError> {
    let chosen: Vec<_> = cases().into_iter().filter(|case| names.contains(&case.name)).collect();
    if chosen.len() == names.len() {
        Ok(run(factory, chosen).await)
    } else {
        Err(CaseError::Failed(format!("unknown cases in {names:?}")))
    }
}

async fn run(factory: FixtureFactory<'_>, cases: Vec<ConformanceCase>) -> ConformanceReport {
    let backend = factory().name().to_owned();
    let results = stream::iter(cases)
        .map(|case| run_case(factory, case))
        .buffered(CONCURRENT_CASES)
        .collect()
        .await;
    ConformanceReport { backend, results }
}

async fn run_case(factory: FixtureFactory<'_>, case: ConformanceCase) -> CaseResult {
    let fixture = factory();
    let case_fixture = Arc::clone(&fixture);
    let mut verdict =
        run_with_timeout(async move { (case.run)(TestStore::on(case_fixture).await?).await }).await;
    if let Err(CaseError::Failed(reason)) = fixture.close().await {
        verdict = CaseVerdict::Failed(format!("the fixture's data could not be removed: {reason}"));
    }
    CaseResult::of(&case, verdict)
}

/// Runs a case in a separate task with a timeout.
pub(super) async fn run_with_timeout(
    case: impl Future<Output = Result<(), CaseError>> + Send + 'static,
) -> CaseVerdict {
    let task = tokio::spawn(case);
    let abort = task.abort_handle();
    match tokio::time::timeout(Duration::from_secs(CASE_SECONDS_MAX), task).await {
        Ok(Ok(result)) => result.into(),
        Ok(Err(error)) => CaseVerdict::Failed(error.to_string()),
        Err(_) => {
            abort.abort();
            CaseVerdict::Failed(format!("timed out after {CASE_SECONDS_MAX} seconds"))
        }
    }
}
