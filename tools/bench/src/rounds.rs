//! Runs interleaved rounds. Each round measures every server once, so that noise on the machine
//! affects all of them equally.

use std::time::Duration;

use anyhow::{Context, Result};

use crate::{
    load::{LoadPacing, LoadSample, LoadSpec, LoadTarget, WorkloadSpec, pgbench::Pgbench},
    progress::progress,
    report::{BenchReport, Measurement, REQUESTS, RateUnit},
};

/// A load generator and its target.
pub(crate) enum LoadRunner {
    BuiltIn(LoadTarget, WorkloadSpec),
    Pgbench(Pgbench),
}

/// A server and the workload to run on it.
pub(crate) struct Contender {
    pub(crate) peer: &'static str,
    /// The name of the workload. Contenders with the same workload name are compared.
    pub(crate) load: String,
    pub(crate) unit: RateUnit,
    pub(crate) runner: LoadRunner,
}

/// The number and duration of the rounds, and the connection counts to measure.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoundSchedule {
    pub(crate) rounds: usize,
    pub(crate) time: Duration,
    pub(crate) connections: &'static [usize],
}

impl Contender {
    /// Creates a contender whose rate is counted in requests.
    pub(crate) fn new(peer: &'static str, load: &str, runner: LoadRunner) -> Self {
        Self { peer, load: load.to_owned(), unit: REQUESTS, runner }
    }
}

/// Creates a contender for the same workload on each of `servers`.
pub(crate) fn contenders_for_servers(
    load: &str,
    plan: WorkloadSpec,
    servers: &[(&'static str, LoadTarget)],
) -> Vec<Contender> {
    servers
        .iter()
        .map(|(peer, server)| Contender::new(peer, load, LoadRunner::BuiltIn(*server, plan)))
        .collect()
}

impl LoadRunner {
    /// Returns the name of the load generator.
    pub(crate) const fn generator(&self) -> &'static str {
        match self {
            Self::BuiltIn(..) => "kvstore-bench",
            Self::Pgbench(_) => "pgbench",
        }
    }

    async fn run(&mut self, connections: usize, time: Duration) -> Result<LoadSample> {
        match self {
            Self::BuiltIn(server, plan) => {
                let load = LoadSpec {
                    server: *server,
                    workload: *plan,
                    connections,
                    pace: LoadPacing::Closed,
                };
                load.run_for(time).await?.sample()
            }
            Self::Pgbench(pgbench) => pgbench.run(connections, time).await,
        }
    }
}

/// Runs the contenders in interleaved rounds and adds their measurements to the report. The order
/// is reversed in every second round.
pub(crate) async fn run_interleaved(
    contenders: &mut [Contender],
    connections: usize,
    schedule: RoundSchedule,
    report: &mut BenchReport,
) -> Result<()> {
    let mut samples = vec![Vec::new(); contenders.len()];
    for round in 0..schedule.rounds {
        let mut order: Vec<_> = contenders.iter_mut().zip(&mut samples).collect();
        if round % 2 == 1 {
            order.reverse();
        }
        for (contender, results) in order {
            progress!(
                "{} on {}, {connections} connections, round {}",
                contender.load,
                contender.peer,
                round + 1
            );
            let sample = contender.runner.run(connections, schedule.time).await;
            results.push(sample.with_context(|| {
                format!("{} on {} with {connections} connections", contender.load, contender.peer)
            })?);
        }
    }
    for (contender, results) in contenders.iter().zip(&samples) {
        let measured =
            Measurement::of(&contender.load, contender.peer, connections, contender.unit, results);
        report
            .measurements
            .push(Measurement { generator: contender.runner.generator(), ..measured });
    }
    Ok(())
}
