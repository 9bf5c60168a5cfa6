//! Injects I/O errors. A preloaded library (`LD_PRELOAD`) makes writes or fsyncs of the write-ahead
//! log fail with EIO or ENOSPC. The server must report the outcome of the affected writes as
//! unknown and then exit. After a restart, all acknowledged writes must be present.

use std::time::Duration;

use kvstore_client::WriteOutcome;

use crate::journal::JournalOperation;
use crate::round::RoundRunner;
use crate::server::ServerUnderTest;
use crate::setup::TortureSetup;
use crate::summary::TestReport;
use crate::workload::{LoadState, is_applied, request};

/// The faults, in the format of the library's trigger file.
const FAULTS: [&str; 5] = ["write EIO", "write ENOSPC", "torn EIO", "sync EIO", "sync ENOSPC"];

/// The server's exit code for `Exit::StoreFailed`.
const STORE_FAILED: i32 = 5;

/// The name of the store that receives every fault under load.
const LOAD_STORE: &str = "load";

const LOAD_DURATION: Duration = Duration::from_millis(300);

/// How soon the server must exit after its log fails.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn run(setup: &TortureSetup) -> anyhow::Result<TestReport> {
    let mut rounds = RoundRunner::default();
    for (round, fault) in (1..).zip(FAULTS) {
        single_write(setup, fault, &mut rounds.violations).await?;
        under_load(setup, fault, round, &mut rounds).await?;
        if !rounds.violations.is_empty() {
            break;
        }
    }
    let summary = format!(
        "{} faults, injected into a single write and under load: {}; {}",
        2 * FAULTS.len(),
        FAULTS.join(", "),
        rounds.summary()
    );
    let (launch, _) = setup.launch_with_faults(LOAD_STORE)?;
    Ok(TestReport::new(rounds.violations, summary).audited(&[launch]))
}

/// Injects the fault into a single write, whose outcome must be reported as unknown.
async fn single_write(
    setup: &TortureSetup,
    fault: &str,
    violations: &mut Vec<String>,
) -> anyhow::Result<()> {
    let (launch, faults) =
        setup.launch_with_faults(&format!("single-write-{}", fault.replace(' ', "-")))?;
    let mut server = ServerUnderTest::start(&launch).await?;
    request::put(&server.client, "before", "1".into()).await?;
    faults.break_disk(fault);
    match request::put(&server.client, "during", "2".into()).await {
        Ok(()) => violations.push(format!("{fault}: the failed write was acknowledged")),
        Err(error) => {
            // Expect a 504 response or a broken connection.
            let reported_unknown = error.outcome() == WriteOutcome::Unknown
                && matches!(error.status(), None | Some(504));
            if !reported_unknown {
                violations.push(format!(
                    "{fault}: the outcome of the failed write must be reported as unknown; got: \
                     {error:?}"
                ));
            }
        }
    }
    expect_exit(&mut server, fault, violations).await?;
    faults.heal_disk();
    let server = ServerUnderTest::start(&launch).await?;
    if request::get(&server.client, "before").await?.as_deref() != Some(b"1".as_slice()) {
        violations.push(format!("{fault}: the write before the fault was lost"));
    }
    server.kill().await
}

async fn under_load(
    setup: &TortureSetup,
    fault: &str,
    round: u32,
    rounds: &mut RoundRunner,
) -> anyhow::Result<()> {
    let (launch, faults) = setup.launch_with_faults(LOAD_STORE)?;
    let mut server = ServerUnderTest::start(&launch).await?;
    rounds.watch(&server.client).await?;
    let load = rounds.start_load(std::slice::from_ref(&server.client));
    RoundRunner::wait_for_all_kinds(&load, LOAD_DURATION).await?;
    faults.break_disk(fault);
    let since = std::time::Instant::now();
    expect_exit(&mut server, fault, &mut rounds.violations).await?;
    let (ops, shared) = rounds.abort_load(load).await;
    rounds.violations.extend(invalid_responses(fault, since, &ops, &shared));
    faults.heal_disk();
    let server = ServerUnderTest::start(&launch).await?;
    rounds.check(&server.client, round, &ops).await?;
    rounds.check_retries(&server.client, round).await?;
    server.kill().await
}

async fn expect_exit(
    server: &mut ServerUnderTest,
    fault: &str,
    violations: &mut Vec<String>,
) -> anyhow::Result<()> {
    let started_at = tokio::time::Instant::now();
    let status = server.process.wait().await?;
    if status.code() != Some(STORE_FAILED) {
        violations.push(format!(
            "{fault}: the server exited with {status} instead of code {STORE_FAILED}"
        ));
    }
    if started_at.elapsed() > EXIT_TIMEOUT {
        violations.push(format!("{fault}: the server took {:?} to exit", started_at.elapsed()));
    }
    Ok(())
}

/// Returns a violation for each 500 or 507 response, and for each successful request that was sent
/// after the fault began.
fn invalid_responses(
    fault: &str,
    since: std::time::Instant,
    ops: &[JournalOperation],
    shared: &LoadState,
) -> Vec<String> {
    let acknowledged = ops.iter().filter(|op| op.invoked_at > since && is_applied(op));
    let mut violations: Vec<String> = acknowledged
        .map(|op| {
            format!("{fault}: operation {} was sent after the fault but was acknowledged", op.id)
        })
        .collect();
    let failures = shared.failures.lock();
    let wrong = failures.iter().filter(|(_, status)| matches!(status, 500 | 507));
    violations
        .extend(wrong.map(|(op, status)| format!("{fault}: operation {op} got status {status}")));
    violations
}
