//! Crash recovery: SIGKILL (kill -9) at random times under load, in repeated cycles on the same data directory. After each restart the
//! data is compared with the journal of acknowledged writes, and with what a listener was told of.

use std::time::Duration;

use crate::histories::random;
use crate::round::Rounds;
use crate::server::Server;
use crate::setup::Setup;
use crate::summary::{Report, say};

/// The load runs for at least a random time in this range before the kill.
const LOAD_MS: std::ops::Range<u64> = 200..1_800;

/// The number of cycles between two progress messages.
const PROGRESS_EVERY: u32 = 20;

pub(crate) async fn run(setup: &Setup, cycles: u32) -> anyhow::Result<Report> {
    let launch = setup.launch("kill")?;
    let mut rounds = Rounds::default();
    let mut slowest = Duration::ZERO;
    let mut server = Server::start(&launch).await?;
    rounds.listen(&server.client).await?;
    for cycle in 1..=cycles {
        let load = rounds.load(std::slice::from_ref(&server.client));
        Rounds::until_all_kinds(&load, random(LOAD_MS)).await?;
        server.kill().await?;
        let (ops, _) = rounds.crashed(load).await;
        server = Server::start(&launch).await?;
        slowest = slowest.max(server.started_in);
        rounds.check(&server.client, cycle, &ops).await?;
        if !rounds.faults.is_empty() {
            break;
        }
        if cycle % PROGRESS_EVERY == 0 {
            say(&format!(
                "kill -9: {cycle} of {cycles} cycles, {} requests acknowledged",
                rounds.counts.total()
            ));
        }
    }
    // Each cycle verifies what the check of the one before it retried.
    rounds.check_repeats(&server.client, cycles).await?;
    let status = server.stop().await?;
    if !status.success() {
        rounds
            .faults
            .push(format!("after the last cycle the server ended with {status} on SIGTERM"));
    }
    let counted = format!("{cycles} cycles, slowest restart {slowest:.2?}; {}", rounds.text());
    Ok(Report::of(rounds.faults, counted))
}
