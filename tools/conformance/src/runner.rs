//! Running cases: each on a fresh fixture, in a task of its own, with a deadline. A panic or a hang is that case's failure. Some run at
//! the same time, since most wait for a disk or a database.

use std::{future::Future, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};

use super::{
    Case, CaseError, CaseResult, CaseVerdict, ConformanceReport, Factory, cases,
    test_store::TestStore,
};

/// A case that takes longer hangs: the slowest takes some seconds on a busy machine.
pub(super) const CASE_SECONDS_MAX: u64 = 120;
const CONCURRENT_CASES: usize = 4;

/// Runs every case.
pub async fn run_all(factory: Factory<'_>) -> ConformanceReport {
    run(factory, cases()).await
}

/// Runs the cases of these names.
///
/// # Errors
/// A name that no case has.
pub async fn run_named(
    factory: Factory<'_>,
    names: &[&str],
) -> Result<ConformanceReport, CaseError> {
    let chosen: Vec<_> = cases().into_iter().filter(|case| names.contains(&case.name)).collect();
    if chosen.len() == names.len() {
        Ok(run(factory, chosen).await)
    } else {
        Err(CaseError::Failed(format!("unknown cases in {names:?}")))
    }
}

async fn run(factory: Factory<'_>, cases: Vec<Case>) -> ConformanceReport {
    let backend = factory().name().to_owned();
    let results = stream::iter(cases)
        .map(|case| run_case(factory, case))
        .buffered(CONCURRENT_CASES)
        .collect()
        .await;
    ConformanceReport { backend, results }
}

async fn run_case(factory: Factory<'_>, case: Case) -> CaseResult {
    let fixture = factory();
    let case_fixture = Arc::clone(&fixture);
    let mut verdict =
        run_with_timeout(async move { (case.run)(TestStore::on(case_fixture).await?).await }).await;
    if let Err(CaseError::Failed(reason)) = fixture.close().await {
        verdict = CaseVerdict::Failed(format!("its data could not be removed: {reason}"));
    }
    CaseResult::of(&case, verdict)
}

/// Awaits a case in a task of its own.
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
            CaseVerdict::Failed(format!("no end after {CASE_SECONDS_MAX} seconds"))
        }
    }
}
