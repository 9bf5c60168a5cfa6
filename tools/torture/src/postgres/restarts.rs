//! Tests durability across PostgreSQL crashes. In each cycle, the database is killed or restarted
//! under load, and a node, a network connection or Redis also fails. After recovery, the data is
//! compared with the journal of acknowledged writes. A watcher on each node must receive every
//! change, and its cursor must stay valid.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context as _;
use tokio::time::Instant;

use super::deployment::PostgresDeployment;
use super::injected_fault::InjectedFault;
use crate::feed::NodeWatchers;
use crate::round::{ALL_KINDS_TIMEOUT, RoundRunner};
use crate::server::http_clients;
use crate::summary::{TestReport, print_line};
use crate::watcher::OnLostCursor;
use crate::workload::RunningLoad;
use crate::{histories, observe};

/// The time before the first fault and between two faults.
const LOAD_MS: std::ops::Range<u64> = 200..1_200;

/// The duration of a fault.
const FAULT_MS: std::ops::Range<u64> = 100..1_500;

/// The number of cycles between two network partitions that separate a node from PostgreSQL.
const PARTITION_EVERY: u32 = 3;

/// The number of cycles between two progress messages.
const PROGRESS_EVERY: u32 = 10;

/// The results of the cycles so far.
#[derive(Default)]
struct RestartCycles {
    rounds: RoundRunner,
    injected: BTreeMap<InjectedFault, u32>,
    /// The number of requests acknowledged during faults in components other than PostgreSQL.
    during_faults: u64,
    /// The longest time from PostgreSQL's startup until all kinds of writes succeeded.
    slowest_recovery: Duration,
}

pub(super) async fn run(
    deployment: &mut PostgresDeployment,
    restarts: u32,
    has_feed: bool,
) -> anyhow::Result<TestReport> {
    let mut cycles = RestartCycles::default();
    if let Some(client) = http_clients(&deployment.nodes).first() {
        observe::clear(client).await?;
    }
    if has_feed {
        let watchers =
            NodeWatchers::start(&http_clients(&deployment.nodes), OnLostCursor::Fails).await?;
        cycles.rounds.node_watchers = Some(watchers);
    }
    for cycle in 1..=restarts {
        cycles.cycle(deployment, cycle).await?;
        if !cycles.rounds.violations.is_empty() {
            break;
        }
        if cycle % PROGRESS_EVERY == 0 {
            print_line(&format!(
                "restarts: {cycle} of {restarts}, {} requests acknowledged",
                cycles.rounds.counts.total()
            ));
        }
    }
    cycles.rounds.finish_node_watchers().await;
    cycles.report(deployment, restarts)
}

impl RestartCycles {
    async fn cycle(
        &mut self,
        deployment: &mut PostgresDeployment,
        cycle: u32,
    ) -> anyhow::Result<()> {
        let clients = http_clients(&deployment.nodes);
        let load = self.rounds.start_load(&clients);
        RoundRunner::wait_for_all_kinds(&load, histories::random_duration(LOAD_MS)).await?;
        let secondary_fault = match (cycle % 3, deployment.is_external()) {
            (0, _) | (1, true) => InjectedFault::one_of(&InjectedFault::NODES)?,
            (1, false) => InjectedFault::ResponsesLost,
            _ => InjectedFault::one_of(&InjectedFault::REDIS)?,
        };
        let before = load.shared.counts.total();
        self.inject(deployment, secondary_fault).await?;
        self.during_faults += load.shared.counts.total() - before;
        tokio::time::sleep(histories::random_duration(LOAD_MS)).await;
        if !deployment.is_external() {
            if cycle.is_multiple_of(PARTITION_EVERY) {
                self.inject(deployment, InjectedFault::PostgresPartitioned).await?;
            }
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
        let ops = self.rounds.drain_load(load).await?;
        let reader = clients.get(cycle as usize % clients.len().max(1)).context("no nodes")?;
        self.rounds.check(reader, cycle, &ops).await?;
        self.rounds.check_retries(reader, cycle).await
    }

    async fn inject(
        &mut self,
        deployment: &mut PostgresDeployment,
        fault: InjectedFault,
    ) -> anyhow::Result<()> {
        fault.inject(deployment, FAULT_MS).await?;
        *self.injected.entry(fault).or_default() += 1;
        Ok(())
    }

    /// Waits until all kinds of writes succeed again without any intervention.
    async fn recover(&mut self, load: &RunningLoad) -> anyhow::Result<()> {
        let started_at = Instant::now();
        RoundRunner::wait_for_all_kinds_since(
            load,
            &load.shared.counts.snapshot(),
            ALL_KINDS_TIMEOUT,
        )
        .await?;
        self.slowest_recovery = self.slowest_recovery.max(started_at.elapsed());
        Ok(())
    }

    fn report(
        mut self,
        deployment: &PostgresDeployment,
        restarts: u32,
    ) -> anyhow::Result<TestReport> {
        let count_of =
            |fault: &InjectedFault| self.injected.get(fault).copied().unwrap_or_default();
        let database_restarts =
            count_of(&InjectedFault::PostgresKilled) + count_of(&InjectedFault::PostgresRestarted);
        if !deployment.is_external()
            && database_restarts < restarts
            && self.rounds.violations.is_empty()
        {
            self.rounds.violations.push(format!(
                "PostgreSQL should have been restarted {restarts} times, but was restarted \
                 {database_restarts} times"
            ));
        }
        if self.during_faults == 0 {
            self.rounds.violations.push(
                "no request was acknowledged during faults in components other than PostgreSQL"
                    .to_owned(),
            );
        }
        let injected: Vec<String> =
            self.injected.iter().map(|(fault, times)| format!("{fault} {times} times")).collect();
        let since =
            if !deployment.is_external() { "PostgreSQL's startup" } else { "the end of a fault" };
        let summary = format!(
            "{}; all kinds of writes resumed within {:.2?} of {since}; {}; {} requests were \
             acknowledged during faults in other components",
            injected.join(", "),
            self.slowest_recovery,
            self.rounds.summary(),
            self.during_faults
        );
        Ok(TestReport::new(self.rounds.violations, summary))
    }
}
