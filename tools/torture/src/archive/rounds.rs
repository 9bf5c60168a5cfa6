//! `Rounds`: one store with an archive through the rounds of a plan, and the times that have to be restorable.

mod incidents;

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::Bytes;
use jiff::Timestamp;
use kvstore_client::{Client, WriteOutcome};
use kvstore_testkit::{Launch, Signal};

use super::{
    journal::{Expected, Journal},
    plan::{Ending, Round, Trouble},
    restores::Restores,
    storage::{Condition, Storage},
    writers::{WRITERS, Writers, contents},
};
use crate::{
    filler::{Filler, Left},
    histories::random,
    mount::Disk,
    server::Server,
    setup::Setup,
    workload::request,
};

/// What a restore may lack where the storage was healthy.
const LOSS_MAX: Duration = Duration::from_secs(10);
const LOAD_MS: Range<u64> = 1_500..5_000;
/// Between two and three uploads at the default interval.
const DEFAULT_LAG_LOAD_MS: Range<u64> = 20_000..30_000;
const LONG_OUTAGE: Duration = Duration::from_secs(70);
/// The longest backoff, a snapshot, and time to spare.
const CATCH_UP_MAX: Duration = Duration::from_secs(240);
const POLL: Duration = Duration::from_millis(100);
const EXIT_UNARCHIVED: i32 = 9;
const FLOOR_MIB: u64 = 32;
/// The room above the floor on a disk that fills, and what is written meanwhile.
const ROOM_MIB: u64 = 256;
const BALLAST_MIB: u64 = 2 * ROOM_MIB;

pub(super) struct Rounds {
    launch: Launch,
    disk: Disk,
    storage: Storage,
    journal: Journal,
    restores: Restores,
    /// Every second of these can be restored. The last one grows with what health reports.
    restorable: Vec<Range<Timestamp>>,
    /// What the directory holds at the next start.
    on_disk: Expected,
    acknowledged: usize,
    /// The most that a restore has lacked with healthy storage.
    longest_loss: Duration,
    /// The second server of an overlapping deployment.
    second: Launch,
    /// The longest time until health reported an incident.
    slowest_report: Duration,
}

/// The part `archive` of a server's health.
#[derive(Debug)]
struct Health {
    /// Earlier writes are archived.
    archived_until: Timestamp,
    is_restorable: bool,
    problem: Option<String>,
}

impl Rounds {
    pub(super) fn new(setup: &Setup, name: &str, disk: Disk, storage: Storage) -> Result<Self> {
        let mut launch = setup.launch(name)?;
        launch.data_dir = disk.path.join("data");
        launch.environment = storage.variables();
        launch.environment.extend([
            ("KVSTORE_ARCHIVE", storage.place()),
            ("KVSTORE_FREE_SPACE_FLOOR_MB", FLOOR_MIB.to_string().into()),
            // The log stays for the archive alone.
            ("KVSTORE_CHANGES_KEPT_MB", "1".into()),
        ]);
        let (restores, journal) = (
            Restores::new(setup.launch(&format!("{name}-restored"))?, &storage),
            Journal(vec![Vec::new(); WRITERS]),
        );
        let (restorable, on_disk) = (Vec::new(), Expected::ALL);
        let mut second = setup.launch(&format!("{name}-second"))?;
        second.environment.clone_from(&launch.environment);
        let (longest_loss, slowest_report) = Default::default();
        Ok(Self {
            launch,
            disk,
            storage,
            journal,
            restores,
            restorable,
            on_disk,
            acknowledged: 0,
            longest_loss,
            second,
            slowest_report,
        })
    }

    /// `seconds`: how many random seconds are restored after it.
    pub(super) async fn run(
        &mut self,
        Round { trouble, ending }: Round,
        seconds: u32,
    ) -> Result<()> {
        self.launch.environment.insert("KVSTORE_ARCHIVE_EVERY", "1s".into());
        let uses_defaults = matches!(
            trouble,
            Trouble::DefaultLag | Trouble::Emptied | Trouble::RolledBack | Trouble::Overlap
        );
        if uses_defaults {
            self.launch.environment.remove("KVSTORE_ARCHIVE_EVERY");
        }
        let mut server = self.start().await?;
        let is_healthy = uses_defaults || trouble == Trouble::Storage(Condition::Healthy);
        if is_healthy || self.restorable.is_empty() {
            self.catch_up(&server.client).await?;
        }
        match trouble {
            Trouble::RolledBack => server = self.roll_back(server).await?,
            Trouble::Overlap => self.overlap(&server.client).await?,
            _ => {}
        }
        let writers = Writers::start(&server.client);
        let gap = self.cause(trouble, &server.client).await?;
        let ended = Timestamp::now();
        let is_archived = self.end(server, ending).await?;
        ensure!(
            is_archived || !is_healthy || ending != Ending::Stop,
            "the shutdown left writes unarchived although the storage was healthy"
        );
        self.acknowledged += writers.end(&mut self.journal).await?;
        self.storage.settle()?;

        let reported = self.restorable.last().context("nothing is restorable")?.end;
        let expected = match (is_archived, is_healthy) {
            (true, _) => Expected::ALL,
            (false, true) => Expected::Until(reported.max(ended - LOSS_MAX)),
            (false, false) => Expected::Until(reported),
        };
        let counts = self.restores.compare(&self.journal, expected).await?;
        if let Some(lacking) = self.journal.first_lacking(&counts).filter(|_| is_healthy) {
            self.longest_loss =
                self.longest_loss.max(ended.duration_since(lacking).try_into().unwrap_or_default());
        }
        for _ in 0..seconds {
            self.restores.compare_random(&self.journal, &self.restorable).await?;
            if let Some(gap) = &gap {
                self.restores.compare_or_refuse(&self.journal, gap.clone()).await?;
            }
        }
        if ending == Ending::MachineLost {
            std::fs::remove_dir_all(&self.launch.data_dir)?;
            self.restores.restore_into(&self.launch.data_dir).await?;
            // The first start of a new store asks the storage.
            self.storage.set(Condition::Healthy).await?;
            self.on_disk = expected;
        }
        Ok(())
    }

    /// Lets the archive catch up, checks it, and restores random seconds until there were so many.
    pub(super) async fn finish(&mut self, seconds: u32) -> Result<()> {
        let server = self.start().await?;
        self.catch_up(&server.client).await?;
        self.end(server, Ending::Stop).await?;
        self.restores.check().await?;
        self.restores.compare(&self.journal, Expected::ALL).await?;
        for _ in self.restores.seconds..seconds {
            self.restores.compare_random(&self.journal, &self.restorable).await?;
        }
        Ok(())
    }

    pub(super) fn text(&self) -> String {
        let Restores { newest, seconds, revisions, refused, .. } = self.restores;
        format!(
            "{} writes acknowledged; {} restores compared ({newest} of the newest state, {seconds} of a second, {revisions} of a revision), \
             {refused} seconds in a gap refused; with healthy storage a restore lacked at most the last {:.1?}; \
             health reported each emptied archive, stale volume and overlapping writer within {:.1?}",
            self.acknowledged,
            newest + seconds + revisions,
            self.longest_loss,
            self.slowest_report
        )
    }

    /// Starts the server, whose contents say what became of the writes without an answer.
    async fn start(&mut self) -> Result<Server> {
        let server = Server::start(&self.launch).await?;
        let counts = self.journal.compare(&contents(&server.client).await?, self.on_disk);
        self.journal.settle(
            &counts.map_err(|fault| anyhow!("the server's own store is wrong: {fault}"))?,
            Timestamp::now(),
        );
        self.on_disk = Expected::ALL;
        Ok(server)
    }

    /// Lets the writers work under a trouble. Returns the times that may have become a gap.
    async fn cause(
        &mut self,
        trouble: Trouble,
        client: &Client,
    ) -> Result<Option<Range<Timestamp>>> {
        let mut gap = None;
        match trouble {
            Trouble::Storage(condition) => self.storage.set(condition).await?,
            Trouble::DefaultLag => self.watch(client, random(DEFAULT_LAG_LOAD_MS)).await?,
            Trouble::LongOutage => {
                self.storage.set(Condition::Away).await?;
                self.watch(client, LONG_OUTAGE).await?;
                ensure!(
                    health(client).await?.problem.is_some(),
                    "health reports no problem after an outage of {LONG_OUTAGE:?}"
                );
                self.catch_up(client).await?;
            }
            Trouble::Emptied => self.empty_archive(client).await?,
            Trouble::RolledBack | Trouble::Overlap => {}
            Trouble::DiskFills => gap = Some(self.fill_disk(client).await?),
        }
        self.watch(client, random(LOAD_MS)).await.map(|()| gap)
    }

    /// Writes go on, the gap is reported, and a snapshot closes it.
    async fn fill_disk(&mut self, client: &Client) -> Result<Range<Timestamp>> {
        self.catch_up(client).await?;
        let (filler, begun) = (Filler::on(&self.disk.path)?, Instant::now());
        self.storage.set(Condition::Away).await?;
        filler.take(Left::Bytes((FLOOR_MIB + ROOM_MIB) << 20)).await?;
        let (ballast, mut written) = (Bytes::from(vec![b'b'; 1 << 20]), 0);
        while written < BALLAST_MIB {
            ensure!(
                begun.elapsed() < CATCH_UP_MAX,
                "the held log stops writes: {written} of {BALLAST_MIB} MiB were taken"
            );
            match request::put(client, "ballast", ballast.clone()).await {
                Ok(()) => written += 1,
                Err(error) if error.outcome() == WriteOutcome::NotApplied => {
                    tokio::time::sleep(POLL).await
                }
                Err(error) => return Err(error.into()),
            }
        }
        while !health(client).await?.problem.is_some_and(|problem| problem.contains("gap")) {
            ensure!(
                begun.elapsed() < 2 * CATCH_UP_MAX,
                "health reports no gap: {:?}",
                health(client).await?
            );
            tokio::time::sleep(POLL).await;
        }
        let before = std::mem::take(&mut self.restorable);
        self.catch_up(client).await?;
        filler.give_back().await?;
        let gap = before
            .last()
            .zip(self.restorable.first())
            .map(|(before, after)| before.end..after.start);
        self.restorable.splice(..0, before);
        gap.context("nothing is restorable")
    }

    /// Heals the storage, and waits until health reports all writes until now as archived.
    async fn catch_up(&mut self, client: &Client) -> Result<()> {
        self.storage.set(Condition::Healthy).await?;
        let (begun, mut goal) = (Instant::now(), None);
        loop {
            let health = health(client).await?;
            if health.is_restorable && health.problem.is_none() {
                let goal = *goal.get_or_insert_with(Timestamp::now);
                if health.archived_until >= goal {
                    let start = self.restorable.pop().map_or(goal, |range| range.start);
                    self.restorable.push(start..health.archived_until);
                    return Ok(());
                }
            }
            ensure!(begun.elapsed() < CATCH_UP_MAX, "the archive does not catch up: {health:?}");
            tokio::time::sleep(POLL).await;
        }
    }

    /// Notes for some time how far health says that the archive is.
    async fn watch(&mut self, client: &Client, time: Duration) -> Result<()> {
        let begun = Instant::now();
        while begun.elapsed() < time {
            let health = health(client).await?;
            if let Some(range) = self.restorable.last_mut().filter(|_| health.is_restorable) {
                range.end = range.end.max(health.archived_until);
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// Returns whether the server's exit code says that all of its writes are archived.
    async fn end(&mut self, server: Server, ending: Ending) -> Result<bool> {
        match ending {
            Ending::Kill | Ending::MachineLost => server.kill().await.map(|()| false),
            Ending::Stop => {
                let status = server.stop().await?;
                ensure!(
                    status.success() || status.code() == Some(EXIT_UNARCHIVED),
                    "the server ended with {status} on SIGTERM"
                );
                Ok(status.success())
            }
            Ending::PowerCut => {
                // A machine without power answers nothing: see `forget_answers_after`.
                server.process.signal(Signal::STOP)?;
                let mut disks: Vec<_> =
                    [Some(&mut self.disk), self.storage.disk()].into_iter().flatten().collect();
                disks.iter().try_for_each(|disk| disk.cut_power())?;
                server.kill().await?;
                disks
                    .iter_mut()
                    .try_for_each(|disk| disk.unmount().and_then(|()| disk.mount()))
                    .map(|()| false)
            }
        }
    }
}

async fn health(client: &Client) -> Result<Health> {
    let asked = Timestamp::now();
    let document = client.health().await?.document;
    let member = |name: &str| {
        document
            .pointer(&format!("/archive/{name}"))
            .with_context(|| format!("no archive.{name} in {document}"))
    };
    Ok(Health {
        archived_until: asked
            - Duration::from_secs(
                member("behind_seconds")?.as_u64().context("behind_seconds is no number")?,
            ),
        is_restorable: member("restorable_since")?.is_string(),
        problem: member("problem")?.as_str().map(str::to_owned),
    })
}
