//! `Run`: the rounds of a plan. In each, clients write and read through all nodes while faults are injected; then the cluster must be
//! sound, have all that was acknowledged, and be within its limits.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use tokio::time::Instant;

use super::deployment::Deployment;
use super::fault::Fault;
use super::inject::inject;
use super::listeners::Listeners;
use super::pace::Pace;
use super::patience::{PATIENCE, eventually};
use super::plan::Step;
use super::{limits, operator};
use crate::histories::{self, Coverage, Recording, Span, Tally};
use crate::journal::Op;
use crate::observe;
use crate::round::Rounds;
use crate::summary::{Report, say};
use crate::transactions::{TransactionCounts, Transactions};
use crate::verify::Contents;

const STEPS_PER_ROUND: usize = 2;

/// The load runs this long before each fault.
const LEAD_IN: Duration = Duration::from_millis(400);

/// A fault may leave no node that can answer, so what succeeds amid faults counts over the whole run.
const COVERAGE_MIN: Coverage = Coverage { successes: 50, during_faults: 0 };
const DURING_FAULTS_MIN: usize = 10;
const COMMITS_MIN: usize = 5;

pub(super) struct Run {
    deployment: Deployment,
    pace: Pace,
    /// The place for histories that fail.
    scratch: PathBuf,
    rounds: Rounds,
    listeners: Listeners,
    histories: Tally,
    transactions: TransactionCounts,
    injected: BTreeMap<Fault, u32>,
    overlapped: u32,
}

impl Run {
    pub(super) async fn new(
        deployment: Deployment,
        pace: Pace,
        scratch: PathBuf,
    ) -> anyhow::Result<Self> {
        let clients = deployment.clients();
        eventually("an empty store", async || {
            observe::clear(clients.first().context("no nodes")?).await
        })
        .await?;
        let (listeners, rounds) =
            (Listeners::start(&clients).await?, Rounds::with_shape(pace.load()));
        let (histories, transactions, injected) = Default::default();
        Ok(Self {
            deployment,
            pace,
            scratch,
            rounds,
            listeners,
            histories,
            transactions,
            injected,
            overlapped: 0,
        })
    }

    /// Runs so many rounds, up to the first that finds something.
    pub(super) async fn play(mut self, mut plan: impl Iterator<Item = Step>, count: u32) -> Report {
        let began = Instant::now();
        for round in 1..=count {
            let steps: Vec<_> = plan.by_ref().take(STEPS_PER_ROUND).collect();
            let names = steps.iter().map(Step::to_string).collect::<Vec<_>>().join(", then ");
            say(&format!(
                "{} round {round} of {count}: {names}",
                jiff::Timestamp::now().strftime("%T")
            ));
            if let Err(error) = self.round(round, &steps).await {
                self.rounds.faults.push(format!("{error:#}"));
            }
            if !self.rounds.faults.is_empty() {
                return Report::Broken(
                    self.rounds
                        .faults
                        .iter()
                        .map(|fault| format!("round {round} ({names}): {fault}"))
                        .collect(),
                );
            }
        }
        self.rounds
            .faults
            .extend(self.deployment.stop().await.err().map(|error| format!("{error:#}")));
        let (amid, has_load) =
            (self.histories.during_faults, self.injected.keys().any(|fault| !fault.needs_quiet()));
        if has_load && amid < DURING_FAULTS_MIN {
            self.rounds.faults.push(format!(
                "only {amid} operations succeeded amid faults; {DURING_FAULTS_MIN} are needed"
            ));
        }
        Report::of(
            self.rounds.faults.clone(),
            format!("{count} rounds in {} s; {}", began.elapsed().as_secs(), self.text()),
        )
    }

    async fn round(&mut self, round: u32, steps: &[Step]) -> anyhow::Result<()> {
        for step in steps.iter().filter(|step| step.first.fault.needs_quiet()) {
            self.step(step).await?;
        }
        let ops = self.load(round, steps).await?;
        let clients = self.deployment.clients();
        let reader = clients.get(round as usize % clients.len()).context("no nodes")?;
        self.rounds.check(reader, round, &ops).await?;
        self.rounds.check_repeats(reader, round).await?;
        let contents = eventually("the nodes agree", async || self.common_contents().await).await?;
        self.listeners.check(&ops, &contents).await?;
        for node in self.deployment.members() {
            anyhow::ensure!(
                !node.has_logged("was decided on another state"),
                "{} met a misplaced entry",
                node.name
            );
            anyhow::ensure!(!node.has_logged("panicked"), "{} panicked", node.name);
            eventually("a node at rest is within its limits", async || limits::check_at_rest(node))
                .await?;
        }
        Ok(())
    }

    /// Injects the faults under load, judges the histories, and returns the requests of the journal.
    async fn load(&mut self, round: u32, steps: &[Step]) -> anyhow::Result<Vec<Op>> {
        let clients = self.deployment.clients();
        let load = self.rounds.load(&clients);
        let recording =
            Recording::start(self.pace.histories(histories::plan(clients.clone(), round)?));
        let transactions = Transactions::start(&clients, self.pace.transactions())?;
        let mut spans = Vec::new();
        for step in steps.iter().filter(|step| !step.first.fault.needs_quiet()) {
            tokio::time::sleep(LEAD_IN).await;
            let from = recording.now();
            self.step(step).await?;
            spans.push(Span { from, to: recording.now() });
        }
        Rounds::until_all_kinds_since(&load, &load.shared.counts.copy(), PATIENCE).await?;
        eventually("meaningful histories", async || {
            let (answered, commits) = (recording.answered(), transactions.counts().commits);
            anyhow::ensure!(
                answered >= COVERAGE_MIN.successes && commits >= COMMITS_MIN,
                "{answered} answers, {commits} commits"
            );
            Ok(())
        })
        .await?;
        let mut anomalies = Vec::new();
        let (ops, record, counts) = tokio::join!(
            self.rounds.drained(load),
            recording.end(),
            transactions.judge(&mut anomalies)
        );
        self.histories.add(record.judge(
            &spans,
            COVERAGE_MIN,
            &self.scratch.join(format!("cluster-{round}.txt")),
            &mut self.rounds.faults,
        ));
        self.rounds.faults.append(&mut anomalies);
        self.transactions.snapshots += counts.snapshots;
        self.transactions.commits += counts.commits;
        ops
    }

    /// Injects a step, and waits until the cluster is whole: a next fault may destroy a disk.
    async fn step(&mut self, step: &Step) -> anyhow::Result<()> {
        let outages = self.deployment.outages.clone();
        inject(&mut self.deployment, step).await.with_context(|| step.to_string())?;
        if step.second.is_some() {
            // The time would not be that of either fault.
            self.deployment.outages = outages;
            self.overlapped += 1;
        }
        for draw in std::iter::once(step.first).chain(step.second) {
            *self.injected.entry(draw.fault).or_default() += 1;
        }
        self.until_whole(step.first.node(self.deployment.count()))
            .await
            .with_context(|| format!("after {step}"))
    }

    async fn until_whole(&mut self, asked: usize) -> anyhow::Result<()> {
        let deployment = &mut self.deployment;
        for index in deployment.all() {
            let served = deployment.until_serving(index).await;
            deployment.node_mut(index)?.check_running().and(served)?;
        }
        let node = deployment.node(asked)?;
        eventually("all members are sound", async || {
            let members = node.probe.members().await?;
            let voters = members.iter().filter(|member| member.role != "learner").count();
            anyhow::ensure!(
                voters == members.len() && voters == deployment.count(),
                "the members are {members:?}"
            );
            operator::check_status(node).await
        })
        .await
    }

    /// Reads everything from each node, and compares what does not expire.
    async fn common_contents(&self) -> anyhow::Result<Contents> {
        let mut last: Option<Contents> = None;
        for node in self.deployment.members() {
            let contents = observe::scan(&node.client).await?.contents;
            let lasting = |contents: &Contents| {
                contents
                    .clone()
                    .into_iter()
                    .filter(|(_, entry)| !entry.expires)
                    .collect::<Contents>()
            };
            let agrees = last.as_ref().is_none_or(|last| lasting(last) == lasting(&contents));
            anyhow::ensure!(agrees, "{} holds other entries than the node before it", node.name);
            last = Some(contents);
        }
        last.context("no nodes")
    }

    fn text(&self) -> String {
        let injected: Vec<_> =
            self.injected.iter().map(|(fault, times)| format!("{fault} {times}")).collect();
        let outage = |(fault, times): (&Fault, &Vec<Duration>)| {
            let mut times = times.clone();
            times.sort_unstable();
            let (median, longest) = (
                times.get(times.len() / 2).copied().unwrap_or_default(),
                times.last().copied().unwrap_or_default(),
            );
            format!(
                "{fault}: writes again after {median:.2?} in the median of {}, {longest:.2?} at most",
                times.len()
            )
        };
        let TransactionCounts { snapshots, commits } = self.transactions;
        let parts = [
            format!("{}; {} times two at once", injected.join(", "), self.overlapped),
            self.rounds.text(),
            self.histories.text(),
            format!("over several keys: {snapshots} snapshots, {commits} commits"),
            self.listeners.text(),
            self.deployment.peaks.text(),
        ];
        parts
            .into_iter()
            .chain(self.deployment.outages.iter().map(outage))
            .collect::<Vec<_>>()
            .join("; ")
    }
}
