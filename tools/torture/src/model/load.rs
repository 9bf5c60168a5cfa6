//! Runs teams of concurrent clients and records their episodes.
//!
//! The cost of the search grows exponentially with the number of writes whose outcome is unknown.
//! A team therefore has only a few writes in flight, and it starts a new episode with new keys as
//! soon as an outcome is unknown. The keys of every episode are read once more at the end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use kvstore_testkit::{Deployment, WAIT_TIMEOUT, eventually, pause};
use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinSet;

use super::client::{ModelClient, routes};
use super::commands::{self, CommandFamily};
use super::episode::{CallOutcome, Episode, ModelCall, ModelOperation, Route};
use super::reclaiming::wait_until_reclaimed;
use crate::random;
use crate::server::NodeClients;

/// The number of clients that share the keys of an episode.
pub(crate) const TEAM_CLIENTS: u32 = 6;
/// The number of writes that a team's pipelines may have in flight, beyond one call per client.
const EXTRA_WRITES_MAX: usize = 3;
const PIPELINE_CALLS_MAX: usize = 6;
const EPISODE_OPERATIONS: usize = 100;
const ERROR_BACKOFF: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(crate) struct ModelPlan {
    /// The episodes use these families in turn.
    pub(crate) families: &'static [CommandFamily],
    pub(crate) teams: u32,
    /// The longest pause of a client between two requests.
    pub(crate) pause_max: Duration,
    /// Whether a fault corrupts stored data, so that a call may fail with that error.
    pub(crate) expects_corruption: bool,
}

impl ModelPlan {
    pub(crate) const MIXED: Self = Self {
        families: commands::MIXED,
        teams: 3,
        pause_max: Duration::from_millis(2),
        expects_corruption: false,
    };
    /// There is only one team, so that no write to another key shares a commit.
    pub(super) const QUEUE: Self =
        Self { families: &[commands::QUEUE], teams: 1, pause_max: Duration::ZERO, ..Self::MIXED };
}

/// Dropping the load aborts its clients.
pub(crate) struct ModelLoad {
    shared: Arc<LoadState>,
    clients: JoinSet<anyhow::Result<ModelClient>>,
}

struct LoadState {
    plan: ModelPlan,
    episodes: Mutex<Vec<Arc<OpenEpisode>>>,
    replies: AtomicUsize,
    failures: AtomicUsize,
    is_stopped: AtomicBool,
}

struct OpenEpisode {
    team: u32,
    name: String,
    family: &'static CommandFamily,
    operations: Mutex<Vec<ModelOperation>>,
    next_number: AtomicUsize,
    extra_writes: Semaphore,
}

impl ModelLoad {
    pub(crate) fn start(nodes: &[NodeClients], plan: ModelPlan) -> Self {
        let (episodes, replies, failures, is_stopped) = Default::default();
        let shared = Arc::new(LoadState { plan, episodes, replies, failures, is_stopped });
        let clients = (0..plan.teams * TEAM_CLIENTS)
            .zip(ModelClient::sequence(nodes, Instant::now()))
            .map(|(number, client)| {
                Arc::clone(&shared).run_client(client, number / TEAM_CLIENTS, random::rng())
            })
            .collect();
        Self { shared, clients }
    }

    /// Starts one team on the nodes other than a leader that is about to fail.
    pub(crate) async fn start_beside(
        deployment: &Deployment,
        leader: usize,
        plan: ModelPlan,
    ) -> anyhow::Result<Self> {
        let mut survivors = NodeClients::of(deployment);
        survivors.remove(leader);
        let load = Self::start(
            &survivors,
            ModelPlan { teams: 1, pause_max: Duration::from_millis(10), ..plan },
        );
        load.wait_for_more(TEAM_CLIENTS as usize).await?;
        Ok(load)
    }

    /// Like `finish`, but fails if any call has no reply. A failover must only delay the clients of
    /// the other nodes.
    pub(crate) async fn finish_without_errors(self) -> anyhow::Result<Vec<Episode>> {
        let episodes = self.finish().await?;
        match episodes.iter().flat_map(|episode| &episode.operations).find(|call| !call.has_reply())
        {
            Some(failed) => anyhow::bail!("a call failed on a surviving node: {failed}"),
            None => Ok(episodes),
        }
    }

    /// Waits until `count` more operations have succeeded.
    pub(crate) async fn wait_for_more(&self, count: usize) -> anyhow::Result<()> {
        self.wait_for("succeeded", &self.shared.replies, count).await
    }

    /// Waits until `count` more operations have failed.
    pub(super) async fn wait_for_failures(&self, count: usize) -> anyhow::Result<()> {
        self.wait_for("failed", &self.shared.failures, count).await
    }

    async fn wait_for(
        &self,
        event: &str,
        counter: &AtomicUsize,
        count: usize,
    ) -> anyhow::Result<()> {
        let replies = || counter.load(Ordering::Relaxed);
        let target = replies() + count;
        let progress = async {
            while replies() < target {
                pause().await;
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, progress)
            .await
            .with_context(|| format!("fewer than {count} operations {event} in {WAIT_TIMEOUT:?}"))
    }

    /// Stops the clients, reads the final state of each episode, and returns the episodes.
    pub(crate) async fn finish(self) -> anyhow::Result<Vec<Episode>> {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        let mut clients: Vec<_> = Result::from_iter(self.clients.join_all().await)?;
        let open_episodes = std::mem::take(&mut *self.shared.episodes.lock());
        let mut episodes = Vec::new();
        for episode in open_episodes {
            let OpenEpisode { name, family, operations, .. } =
                Arc::into_inner(episode).context("a client is still running")?;
            clients.rotate_left(1);
            let client = clients.first_mut().context("no clients")?;
            if family.has_short_field_ttls {
                wait_until_reclaimed(client, &name).await?;
            }

            let read = async || {
                let calls = family.reads.iter().map(|read| ModelCall::Command((*read).to_owned()));
                let reads = client.send(&name, Route::Pipeline, calls.collect()).await;
                anyhow::ensure!(reads.iter().all(ModelOperation::has_reply), "a read failed");
                Ok(reads)
            };
            let mut operations = operations.into_inner();
            operations.extend(eventually("the final state of an episode", read).await?);
            episodes.push(Episode { name, family, operations });
        }
        Ok(episodes)
    }
}

impl LoadState {
    async fn run_client(
        self: Arc<Self>,
        mut client: ModelClient,
        team: u32,
        mut rng: SmallRng,
    ) -> anyhow::Result<ModelClient> {
        while !self.is_stopped.load(Ordering::Relaxed) {
            let episode = self.episode_of(team).context("no commands")?;
            let (calls, permits) = episode.choose_request(&mut rng);
            let route = *routes(&calls).choose(&mut rng).context("no route")?;
            let mut operations = client.send(&episode.name, route, calls).await;
            if self.plan.expects_corruption {
                operations.iter_mut().for_each(ModelOperation::accept_corruption);
            }
            let replies = operations.iter().filter(|operation| operation.has_reply()).count();
            self.replies.fetch_add(replies, Ordering::Relaxed);
            self.failures.fetch_add(operations.len() - replies, Ordering::Relaxed);
            episode.operations.lock().extend(operations);
            drop(permits);
            let pause = rng.random_range(Duration::ZERO..=self.plan.pause_max);
            tokio::time::sleep(if replies > 0 { pause } else { pause + ERROR_BACKOFF }).await;
        }
        Ok(client)
    }

    /// Returns a team's current episode, or starts its next one.
    fn episode_of(&self, team: u32) -> Option<Arc<OpenEpisode>> {
        // The count continues across loads, so that short loads also reach every family.
        static STARTED: AtomicUsize = AtomicUsize::new(0);
        let mut episodes = self.episodes.lock();
        let current = episodes.iter().rfind(|episode| episode.team == team);
        if let Some(episode) = current.filter(|episode| !episode.is_over()) {
            return Some(Arc::clone(episode));
        }
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let family = self.plan.families.get(number % self.plan.families.len())?;
        episodes.push(Arc::new(OpenEpisode {
            team,
            name: format!("model-{number}-{}", family.name),
            family,
            operations: Mutex::default(),
            next_number: AtomicUsize::default(),
            extra_writes: Semaphore::new(EXTRA_WRITES_MAX),
        }));
        episodes.last().cloned()
    }
}

impl OpenEpisode {
    fn is_over(&self) -> bool {
        let operations = self.operations.lock();
        operations.len() >= EPISODE_OPERATIONS
            || operations.iter().any(|operation| operation.outcome == CallOutcome::Unknown)
    }

    /// Returns one call or a pipeline, with the permits for its extra writes.
    fn choose_request(&self, rng: &mut SmallRng) -> (Vec<ModelCall>, Vec<SemaphorePermit<'_>>) {
        let mut calls = vec![self.choose_call(rng)];
        let mut permits = Vec::new();
        if self.family.is_combined && rng.random_ratio(1, 4) {
            for _ in 1..rng.random_range(2..=PIPELINE_CALLS_MAX) {
                let call = self.choose_call(rng);
                if !call.is_read() {
                    let Ok(permit) = self.extra_writes.try_acquire() else { continue };
                    permits.push(permit);
                }
                calls.push(call);
            }
        }
        (calls, permits)
    }

    fn choose_call(&self, rng: &mut SmallRng) -> ModelCall {
        let (kind, length) = (rng.random_range(0..10), rng.random_range(2..=3));
        let mut choose =
            || self.family.choose(rng, self.next_number.fetch_add(1, Ordering::Relaxed));
        let block = std::iter::repeat_with(&mut choose)
            .filter(|command| self.family.allows_in_block(command))
            .take(length);
        match kind {
            0 if self.family.is_combined => ModelCall::Multi(block.collect()),
            1 if self.family.is_combined => ModelCall::Script(block.collect()),
            _ => ModelCall::Command(choose()),
        }
    }
}
