//! Tests crash recovery by sending SIGKILL (kill -9) at random times under load, in repeated cycles
//! on the same data directory. After each restart, the data is compared with the journal of
//! acknowledged writes and with the changes that a watcher received.

use std::time::Duration;

use crate::histories::random_duration;
use crate::round::RoundRunner;
use crate::server::ServerUnderTest;
use crate::setup::TortureSetup;
use crate::summary::{TestReport, print_line};

/// The minimum duration of the load before each kill is chosen randomly from this range.
const LOAD_MS: std::ops::Range<u64> = 200..1_800;

/// The number of cycles between two progress messages.
const PROGRESS_EVERY: u32 = 20;

pub(crate) async fn run(setup: &TortureSetup, cycles: u32) -> anyhow::Result<TestReport> {
    let launch = setup.launch("kill")?;
    let mut rounds = RoundRunner::default();
    let mut slowest_restart = Duration::ZERO;
    let mut server = ServerUnderTest::start(&launch).await?;
    rounds.watch(&server.client).await?;
    for cycle in 1..=cycles {
        let load = rounds.start_load(std::slice::from_ref(&server.client));
        RoundRunner::wait_for_all_kinds(&load, random_duration(LOAD_MS)).await?;
        server.kill().await?;
        let (ops, _) = rounds.abort_load(load).await;
        server = ServerUnderTest::start(&launch).await?;
        slowest_restart = slowest_restart.max(server.startup_time);
        rounds.check(&server.client, cycle, &ops).await?;
        if !rounds.violations.is_empty() {
            break;
        }
        if cycle % PROGRESS_EVERY == 0 {
            print_line(&format!(
                "kill -9: {cycle} of {cycles} cycles, {} requests acknowledged",
                rounds.counts.total()
            ));
        }
    }
    // Each cycle ends by retrying idempotent requests, and the next cycle verifies their effects.
    // The last cycle has no successor, so verify its retries here.
    rounds.check_retries(&server.client, cycles).await?;
    let status = server.stop().await?;
    if !status.success() {
        rounds.violations.push(format!(
            "the server exited with {status} after SIGTERM at the end of the last cycle"
        ));
    }
    let summary =
        format!("{cycles} cycles, slowest restart {slowest_restart:.2?}; {}", rounds.summary());
    Ok(TestReport::new(rounds.violations, summary).audited(&[launch]))
}
