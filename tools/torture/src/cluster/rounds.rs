//! Runs the rounds of a plan. In each round, clients read and write through all nodes while faults
//! are injected. Afterward, the cluster must be healthy, contain every acknowledged write, and be
//! within its resource limits.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use kvstore_testkit::{WAIT_TIMEOUT, eventually};
use tokio::time::Instant;

use super::deployment::ClusterDeployment;
use super::fault::ClusterFault;
use super::inject::inject;
use super::plan::FaultStep;
use super::rate::RequestRate;
use super::versions::MixedVersions;
use super::watchers::ClusterWatchers;
use super::{limits, operator};
use crate::histories::{self, Coverage, FaultSpan, HistoryStats, Recording};
use crate::journal::JournalOperation;
use crate::model::{ModelLoad, ModelPlan, ModelStats};
use crate::observe;
use crate::round::RoundRunner;
use crate::server::probe;
use crate::server::{NodeClients, http_clients};
use crate::summary::{TestReport, print_line};
use crate::transactions::{TransactionCounts, TransactionRecording};
use crate::verify::StoreContents;

const STEPS_PER_ROUND: usize = 2;

/// How long the load runs before each fault.
const WARM_UP: Duration = Duration::from_millis(400);

/// The minimum coverage of each round. A round may pass even if no operation succeeded during its
/// faults, because those faults may leave no node able to respond. Instead, the whole run must have
/// at least `DURING_FAULTS_MIN` such operations.
const COVERAGE_MIN: Coverage = Coverage { successes: 50, during_faults: 0 };
const DURING_FAULTS_MIN: usize = 10;
const COMMITS_MIN: usize = 5;
/// The number of operations that the model test must complete after the faults of a round.
const MODEL_OPERATIONS_MIN: usize = 20;

pub(super) struct ClusterRun {
    deployment: ClusterDeployment,
    rate: RequestRate,
    versions: Option<MixedVersions>,
    /// The directory in which failing histories are saved.
    scratch: PathBuf,
    rounds: RoundRunner,
    watchers: ClusterWatchers,
    histories: HistoryStats,
    model: ModelStats,
    transactions: TransactionCounts,
    injected: BTreeMap<ClusterFault, u32>,
    overlapped: u32,
}

impl ClusterRun {
    pub(super) async fn new(
        deployment: ClusterDeployment,
        rate: RequestRate,
        scratch: PathBuf,
    ) -> anyhow::Result<Self> {
        let clients = http_clients(&deployment);
        eventually("the store to be cleared", async || {
            observe::clear(clients.first().context("no nodes")?).await
        })
        .await?;
        let (watchers, rounds) =
            (ClusterWatchers::start(&clients).await?, RoundRunner::with_load_config(rate.load()));
        let (histories, transactions, injected) = Default::default();
        Ok(Self {
            deployment,
            rate,
            versions: None,
            scratch,
            rounds,
            watchers,
            histories,
            transactions,
            injected,
            model: ModelStats::default(),
            overlapped: 0,
        })
    }

    pub(super) fn with_versions(self, versions: Option<MixedVersions>) -> Self {
        Self { versions, ..self }
    }

    /// Runs `count` rounds, stopping at the first round that finds a violation.
    pub(super) async fn run_rounds(
        mut self,
        mut plan: impl Iterator<Item = FaultStep>,
        count: u32,
    ) -> TestReport {
        let started_at = Instant::now();
        for round in 1..=count {
            let mut steps: Vec<_> = plan.by_ref().take(STEPS_PER_ROUND).collect();
            if self.versions.is_some() {
                steps.retain(|step| MixedVersions::allows(step, round, self.deployment.count()));
            }

            let names = steps.iter().map(FaultStep::to_string).collect::<Vec<_>>().join(", then ");
            print_line(&format!(
                "{} round {round} of {count}: {names}",
                jiff::Timestamp::now().strftime("%T")
            ));
            if let Err(error) = self.round(round, &steps).await {
                self.rounds.violations.push(format!("{error:#}"));
            }
            if !self.rounds.violations.is_empty() {
                return TestReport::Failed(
                    self.rounds
                        .violations
                        .iter()
                        .map(|fault| format!("round {round} ({names}): {fault}"))
                        .collect(),
                );
            }
        }
        self.rounds
            .violations
            .extend(self.deployment.stop_all().err().map(|error| format!("{error:#}")));
        let (during_faults, has_load) = (
            self.histories.during_faults,
            self.injected.keys().any(|fault| !fault.needs_idle_cluster()),
        );
        if has_load && during_faults < DURING_FAULTS_MIN {
            self.rounds.violations.push(format!(
                "only {during_faults} operations succeeded during faults, but at least \
                 {DURING_FAULTS_MIN} are required"
            ));
        }
        let mut launches = self.deployment.launches();
        if let Some(versions) = &self.versions {
            launches.iter_mut().for_each(|launch| launch.binary.clone_from(&versions.current));
        }
        TestReport::new(
            self.rounds.violations.clone(),
            format!("{count} rounds in {} s; {}", started_at.elapsed().as_secs(), self.summary()),
        )
        .audited(&launches)
    }

    async fn round(&mut self, round: u32, steps: &[FaultStep]) -> anyhow::Result<()> {
        if let Some(versions) = &self.versions {
            versions.prepare_round(&mut self.deployment, round).await?;
        }
        for step in steps.iter().filter(|step| step.first.fault.needs_idle_cluster()) {
            self.step(step).await?;
        }
        let ops = self.load(round, steps).await?;
        let clients = http_clients(&self.deployment);
        let reader = clients.get(round as usize % clients.len()).context("no nodes")?;
        self.rounds.check(reader, round, &ops).await?;
        self.rounds.check_retries(reader, round).await?;
        let contents =
            eventually("the nodes to agree", async || self.common_contents().await).await?;
        self.watchers.check(&ops, &contents).await?;
        for node in self.deployment.members() {
            anyhow::ensure!(
                node.times_logged("data differs from the leader's") == 0,
                "{} skipped a log entry because its data has diverged from the leader's data",
                node.name
            );
            anyhow::ensure!(node.times_logged("panicked") == 0, "{} panicked", node.name);
            eventually("the idle node to be within its limits", async || {
                limits::check_steady_state(node)
            })
            .await?;
        }
        Ok(())
    }

    /// Injects the faults under load, checks the histories, and returns the journaled requests.
    async fn load(
        &mut self,
        round: u32,
        steps: &[FaultStep],
    ) -> anyhow::Result<Vec<JournalOperation>> {
        let clients = http_clients(&self.deployment);
        let load = self.rounds.start_load(&clients);
        let recording =
            Recording::start(self.rate.histories(histories::plan(clients.clone(), round)?));
        let transactions =
            TransactionRecording::start(&clients, self.rate.transaction_pause_max())?;
        let expects_corruption =
            steps.iter().any(|step| step.first.fault == ClusterFault::TableByteFlipped);
        let plan = self.rate.model(ModelPlan { expects_corruption, ..ModelPlan::MIXED });
        let model = ModelLoad::start(&NodeClients::of(&self.deployment), plan);
        let mut spans = Vec::new();
        for step in steps.iter().filter(|step| !step.first.fault.needs_idle_cluster()) {
            tokio::time::sleep(WARM_UP).await;
            let mut survivors = None;
            if step.first.fault.affects_only_leader() && step.second.is_none() {
                let leader = self.deployment.leader()?.index;
                survivors = Some(ModelLoad::start_beside(&self.deployment, leader, plan).await?);
            }
            let from = recording.now();
            self.step(step).await?;
            spans.push(FaultSpan { from, to: recording.now() });
            if let Some(survivors) = survivors {
                let episodes =
                    survivors.finish_without_errors().await.with_context(|| step.to_string())?;
                self.rounds.violations.extend(self.model.verify(&episodes, &self.scratch)?);
            }
        }
        RoundRunner::wait_for_all_kinds_since(&load, &load.shared.counts.snapshot(), WAIT_TIMEOUT)
            .await?;
        eventually("enough operations for a meaningful history", async || {
            let (completed, commits) = (recording.success_count(), transactions.counts().commits);
            anyhow::ensure!(
                completed >= COVERAGE_MIN.successes && commits >= COMMITS_MIN,
                "{completed} responses, {commits} commits"
            );
            Ok(())
        })
        .await?;
        model.wait_for_more(MODEL_OPERATIONS_MIN).await?;
        let mut anomalies = Vec::new();
        let (ops, record, counts, episodes) = tokio::join!(
            self.rounds.drain_load(load),
            recording.finish(),
            transactions.verify(&mut anomalies),
            model.finish()
        );
        self.histories.add(record.verify(
            &spans,
            COVERAGE_MIN,
            &self.scratch.join(format!("cluster-{round}.txt")),
            &mut self.rounds.violations,
        ));
        self.rounds.violations.append(&mut anomalies);
        self.rounds.violations.extend(self.model.verify(&episodes?, &self.scratch)?);
        self.transactions.snapshots += counts.snapshots;
        self.transactions.commits += counts.commits;
        ops
    }

    /// Injects a step and waits until the cluster has fully recovered, because the next fault may
    /// destroy a disk.
    async fn step(&mut self, step: &FaultStep) -> anyhow::Result<()> {
        let outages = self.deployment.outages.clone();
        inject(&mut self.deployment, step).await.with_context(|| step.to_string())?;
        if step.second.is_some() {
            // Two faults overlapped, so discard the measured outage, which either could have
            // caused.
            self.deployment.outages = outages;
            self.overlapped += 1;
        }
        for params in std::iter::once(step.first).chain(step.second) {
            *self.injected.entry(params.fault).or_default() += 1;
        }
        self.wait_until_recovered(step.first.node(self.deployment.count()))
            .await
            .with_context(|| format!("after {step}"))
    }

    async fn wait_until_recovered(&mut self, via: usize) -> anyhow::Result<()> {
        let deployment = &mut self.deployment;
        for index in deployment.all() {
            let served = deployment.wait_until_serving(&[index]);
            deployment.node_mut(index).check_running().and(served)?;
        }
        let node = deployment.node(via);
        eventually("all members to be healthy", async || {
            let members = probe(node).members().await?;
            let voters = members.iter().filter(|member| member.role != "learner").count();
            anyhow::ensure!(
                voters == members.len() && voters == deployment.count(),
                "the members are {members:?}"
            );
            operator::check_status(node).await
        })
        .await
    }

    /// Reads all entries from every node and checks that the nodes agree on the entries without a
    /// TTL.
    async fn common_contents(&self) -> anyhow::Result<StoreContents> {
        let mut last: Option<StoreContents> = None;
        for (node, client) in self.deployment.members().zip(http_clients(&self.deployment)) {
            let contents = observe::scan(&client).await?.contents;
            let without_ttl = |contents: &StoreContents| {
                contents
                    .clone()
                    .into_iter()
                    .filter(|(_, entry)| !entry.has_ttl())
                    .collect::<StoreContents>()
            };
            let agrees =
                last.as_ref().is_none_or(|last| without_ttl(last) == without_ttl(&contents));
            anyhow::ensure!(agrees, "{} has different entries than the previous node", node.name);
            last = Some(contents);
        }
        last.context("no nodes")
    }

    fn summary(&self) -> String {
        let injected: Vec<_> =
            self.injected.iter().map(|(fault, times)| format!("{fault} {times}")).collect();
        let outage = |(fault, times): (&ClusterFault, &Vec<Duration>)| {
            let mut times = times.clone();
            times.sort_unstable();
            let (median, longest) = (
                times.get(times.len() / 2).copied().unwrap_or_default(),
                times.last().copied().unwrap_or_default(),
            );
            format!(
                "{fault}: writes resumed after {median:.2?} (median of {}), at most {longest:.2?}",
                times.len()
            )
        };
        let TransactionCounts { snapshots, commits } = self.transactions;
        let parts = [
            format!("{}; {} overlapping pairs", injected.join(", "), self.overlapped),
            self.rounds.summary(),
            self.histories.summary(),
            format!("model: {}", self.model),
            format!("multi-key: {snapshots} snapshots, {commits} commits"),
            self.watchers.summary(),
            self.deployment.peaks.summary(),
        ];
        parts
            .into_iter()
            .chain(self.deployment.outages.iter().map(outage))
            .collect::<Vec<_>>()
            .join("; ")
    }
}
