//! Durability over crashes of PostgreSQL: in each cycle the database is killed or restarted under load, and a node, a link or Redis fails
//! too. After recovery the data is compared with the journal of acknowledged writes.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context as _;
use tokio::time::Instant;

use super::deployment::{Database, Deployment};
use super::injected_fault::InjectedFault;
use crate::round::{ALL_KINDS_MAX, Rounds};
use crate::summary::{Report, say};
use crate::workload::Load;
use crate::{histories, observe};

/// The time before the first fault and between two faults.
const LOAD_MS: std::ops::Range<u64> = 200..1_200;

/// The length of a fault.
const FAULT_MS: std::ops::Range<u64> = 100..1_500;

/// The number of cycles between two progress messages.
const PROGRESS_EVERY: u32 = 10;

/// The results of the cycles so far.
#[derive(Default)]
struct Cycles {
    rounds: Rounds,
    injected: BTreeMap<InjectedFault, u32>,
    /// Requests acknowledged during faults of other components than PostgreSQL.
    during_faults: u64,
    /// The longest recovery: from the start of PostgreSQL until all kinds of writes succeeded.
    slowest: Duration,
}

pub(super) async fn run(deployment: &mut Deployment, restarts: u32) -> anyhow::Result<Report> {
    let mut cycles = Cycles::default();
    if let Some(client) = deployment.clients().first() {
        observe::clear(client).await?;
    }
    for cycle in 1..=restarts {
        cycles.cycle(deployment, cycle).await?;
        if !cycles.rounds.faults.is_empty() {
            break;
        }
        if cycle % PROGRESS_EVERY == 0 {
            say(&format!(
                "restarts: {cycle} of {restarts}, {} requests acknowledged",
                cycles.rounds.counts.total()
            ));
        }
    }
    cycles.report(deployment, restarts)
}

impl Cycles {
    async fn cycle(&mut self, deployment: &mut Deployment, cycle: u32) -> anyhow::Result<()> {
        let clients = deployment.clients();
        let load = self.rounds.load(&clients);
        Rounds::until_all_kinds(&load, histories::random(LOAD_MS)).await?;
        let beside = match (cycle % 3, &deployment.database) {
            (0, _) | (1, Database::Given) => InjectedFault::one_of(&InjectedFault::NODES)?,
            (1, Database::Started(_)) => InjectedFault::ResponsesLost,
            _ => InjectedFault::one_of(&InjectedFault::REDIS)?,
        };
        let before = load.shared.counts.total();
        self.inject(deployment, beside).await?;
        self.during_faults += load.shared.counts.total() - before;
        tokio::time::sleep(histories::random(LOAD_MS)).await;
        if matches!(deployment.database, Database::Started(_)) {
            self.inject(
                deployment,
                if cycle % 4 < 2 {
                    InjectedFault::PostgresKilled
                } else {
                    InjectedFault::PostgresRestarted
                },
            )
            .await?;
        }
        self.recover(&load).await?;
        let ops = self.rounds.drained(load).await?;
        let reader = clients.get(cycle as usize % clients.len().max(1)).context("no nodes")?;
        self.rounds.check(reader, cycle, &ops).await?;
        self.rounds.check_repeats(reader, cycle).await
    }

    async fn inject(
        &mut self,
        deployment: &mut Deployment,
        fault: InjectedFault,
    ) -> anyhow::Result<()> {
        fault.inject(deployment, FAULT_MS).await?;
        *self.injected.entry(fault).or_default() += 1;
        Ok(())
    }

    /// Waits until all kinds of writes succeed again, without intervention.
    async fn recover(&mut self, load: &Load) -> anyhow::Result<()> {
        let began = Instant::now();
        Rounds::until_all_kinds_since(load, &load.shared.counts.copy(), ALL_KINDS_MAX).await?;
        self.slowest = self.slowest.max(began.elapsed());
        Ok(())
    }

    fn report(mut self, deployment: &Deployment, restarts: u32) -> anyhow::Result<Report> {
        let of = |fault: &InjectedFault| self.injected.get(fault).copied().unwrap_or_default();
        let database = of(&InjectedFault::PostgresKilled) + of(&InjectedFault::PostgresRestarted);
        if matches!(deployment.database, Database::Started(_))
            && database < restarts
            && self.rounds.faults.is_empty()
        {
            self.rounds.faults.push(format!(
                "PostgreSQL was to be restarted {restarts} times, and was {database} times"
            ));
        }
        if self.during_faults == 0 {
            self.rounds.faults.push(
                "nothing was acknowledged while something beside PostgreSQL was broken".to_owned(),
            );
        }
        let injected: Vec<String> =
            self.injected.iter().map(|(fault, times)| format!("{fault} {times} times")).collect();
        let since = if matches!(deployment.database, Database::Started(_)) {
            "PostgreSQL's start"
        } else {
            "the end of a fault"
        };
        let counted = format!(
            "{}; all kinds of writes back within {:.2?} of {since}; {}; {} of them while something beside it was broken",
            injected.join(", "),
            self.slowest,
            self.rounds.text(),
            self.during_faults
        );
        Ok(Report::of(self.rounds.faults, counted))
    }
}
