//! Disk pressure: a disk that runs full and gets room again, while clients write and delete and entries expire. The server is killed,
//! stopped or loses its power, also while the disk is full. It must never exit by itself, refuse a start, or leave the outcome of a
//! refused write open; after each start the data is compared with the journal of acknowledged writes.

mod figures;
mod health;
mod plan;

use std::collections::HashSet;
use std::time::Duration;

use anyhow::Context as _;
use kvstore_testkit::Launch;
use tokio::time::Instant;

use self::figures::Figures;
use self::plan::{Ending, Plan};
use crate::filler::Filler;
use crate::histories::random;
use crate::journal::{Answer, Op, forget_answers_after};
use crate::mount::Disk;
use crate::round::Rounds;
use crate::server::Server;
use crate::setup::Setup;
use crate::summary::{Report, not_run, say};
use crate::workload::Load;

const DISK_MIB: u64 = 640;

/// More than a server needs.
const INODES: u32 = 400;

/// The rounds after which a new store begins: small stores and large ones meet different faults.
const ROUNDS_PER_STORE: u32 = 10;

const LOAD_MS: std::ops::Range<u64> = 100..800;

/// How long the disk is full: long enough for entries to expire, and for the sweeper to remove them.
const FULL_MS: std::ops::Range<u64> = 1_200..2_500;

/// The time for the exit of a server that no longer answers.
const EXIT_MAX: Duration = Duration::from_secs(2);

/// The time within which all kinds of writes must succeed once there is room. RocksDB lets compactions end first, and they have the lowest priority.
const RETURN_MAX: Duration = Duration::from_secs(60);

pub(crate) async fn run(setup: &Setup, rounds: u32) -> anyhow::Result<Report> {
    let mut figures = Figures::default();
    let mut faults = Vec::new();
    let mut current = None;
    for round in 0..rounds {
        let mut store = match current.take() {
            Some(store) => store,
            // The disk of a store with a fault is kept, so each has a name of its own.
            None => match Store::create(setup, &format!("disk-pressure-{round}"))? {
                Ok(store) => store,
                Err(why) => return not_run(why),
            },
        };
        let plan = Plan::of(round);
        let ended = store.round(round, plan, &mut figures).await;
        let found = ended
            .err()
            .map(|error| format!("{error:#}"))
            .into_iter()
            .chain(store.rounds.faults.drain(..));
        let known = faults.len();
        faults.extend(found.map(|fault| format!("round {round}, {plan:?}: {fault}")));
        figures.rounds += 1;
        if faults.len() > known {
            say(&format!(
                "full disk under load: faults in round {round}; the next one has a new store"
            ));
        } else if (round + 1) % ROUNDS_PER_STORE == 0 {
            store.disk.remove()?;
            say(&format!("full disk under load: {} of {rounds} rounds", round + 1));
        } else {
            current = Some(store);
        }
    }
    faults.extend(figures.missing());
    Ok(Report::of(faults, figures.text()))
}

/// A store on a disk of its own. The disk comes last, so that it is unmounted last.
struct Store {
    launch: Launch,
    rounds: Rounds,
    filler: Filler,
    disk: Disk,
}

impl Store {
    fn create(setup: &Setup, name: &str) -> anyhow::Result<Result<Store, String>> {
        let disk = match Disk::with_inodes(&setup.scratch, name, DISK_MIB, INODES)? {
            Ok(disk) => disk,
            Err(why) => return Ok(Err(why)),
        };
        let mut launch = setup.launch(name)?;
        launch.data_dir = disk.path.join("data");
        // Little memory and a short history: tables are written, and log files deleted, while the disk is full. What the listener has not
        // read when a server ends must be there after the start: three files of the log.
        launch.environment.extend([
            ("KVSTORE_MEMORY_MB", "64".into()),
            ("KVSTORE_CHANGES_KEPT_MB", "192".into()),
        ]);
        Ok(Ok(Store { launch, rounds: Rounds::default(), filler: Filler::on(&disk.path)?, disk }))
    }

    async fn round(&mut self, round: u32, plan: Plan, figures: &mut Figures) -> anyhow::Result<()> {
        self.launch
            .environment
            .insert("KVSTORE_FREE_SPACE_FLOOR_MB", plan.floor_mib.to_string().into());
        let mut server = self.start().await.context("a start with room")?;
        let mut load = self.rounds.load(std::slice::from_ref(&server.client));
        Rounds::until_all_kinds(&load, random(LOAD_MS))
            .await
            .context("before the disk was full")?;
        self.filler.take(plan.left).await?;
        self.stay_full(&mut server, &load, figures).await?;
        if plan.starts_full {
            let ops = self.end(server, load, plan.ending, figures).await?;
            server = self.start().await.context("a start on the full disk")?;
            self.rounds.compare(&server.client, round, &ops).await?;
            figures.starts_full += 1;
            load = self.rounds.load(std::slice::from_ref(&server.client));
            self.stay_full(&mut server, &load, figures).await?;
        }
        self.filler.give_back().await?;
        let (before, since) = (load.shared.counts.copy(), Instant::now());
        Rounds::until_all_kinds_since(&load, &before, RETURN_MAX)
            .await
            .context("with room again")?;
        figures.slowest_return = figures.slowest_return.max(since.elapsed());
        tokio::time::sleep(random(LOAD_MS)).await;
        let ops = self.end(server, load, plan.ending, figures).await?;
        let server = self.start().await.context("a start with room again")?;
        self.rounds.check(&server.client, round, &ops).await?;
        self.rounds.check_repeats(&server.client, round).await?;
        self.rounds.pause_listener().await;
        server.kill().await
    }

    async fn start(&mut self) -> anyhow::Result<Server> {
        let server = Server::start(&self.launch).await?;
        self.rounds.listen(&server.client).await?;
        Ok(server)
    }

    /// Lets the load go on while the disk is full, and counts what succeeds.
    async fn stay_full(
        &mut self,
        server: &mut Server,
        load: &Load,
        figures: &mut Figures,
    ) -> anyhow::Result<()> {
        let (before, expired) = (load.shared.counts.copy(), self.rounds.expired());
        let seen = health::watch(&server.client, random(FULL_MS)).await;
        if seen.is_err() {
            // An exit explains why no answer came. It may not be over yet.
            let _ = tokio::time::timeout(EXIT_MAX, server.process.wait()).await;
        }
        server.process.check_running().context("the server exited by itself on the full disk")?;
        let seen = seen?;
        figures.acknowledged.add_all(&load.shared.counts.since(&before));
        figures.expired += self.rounds.expired().saturating_sub(expired);
        figures.refusals_told += seen.refusals_told;
        self.rounds.faults.extend(seen.fault);
        Ok(())
    }

    /// Ends the server and the load, and returns its requests.
    async fn end(
        &mut self,
        mut server: Server,
        load: Load,
        ending: Ending,
        figures: &mut Figures,
    ) -> anyhow::Result<Vec<Op>> {
        server.process.check_running().context("the server exited by itself")?;
        self.rounds.pause_listener().await;
        let failures = load.shared.failures.lock().clone();
        let ended_at = std::time::Instant::now();
        if ending == Ending::PowerCut {
            self.disk.cut_power().context("the file system cannot be shut down")?;
        }
        if ending == Ending::Stop {
            let status = server.stop().await?;
            anyhow::ensure!(status.success(), "the server ended with {status} on SIGTERM");
        } else {
            server.kill().await?;
        }
        let (mut ops, _) = self.rounds.crashed(load).await;
        if ending == Ending::PowerCut {
            forget_answers_after(ended_at, &mut ops);
            self.disk.unmount()?;
            self.disk.mount()?;
        }
        figures.refused +=
            failures.iter().filter(|(_, status)| health::refuses(*status)).count() as u64;
        self.rounds.faults.extend(open_outcomes(&failures, &ops));
        Ok(ops)
    }
}

/// Failures, from before the server ended, that do not say that the write was not applied.
fn open_outcomes(failures: &[(u64, u16)], ops: &[Op]) -> Vec<String> {
    // Of a request with an idempotency key, the client repeats the attempts that fail, and the journal keeps it as unknown.
    let open = |op: &&Op| matches!(op.answer, Answer::Unknown) && op.idempotency.is_none();
    let open: HashSet<u64> = ops.iter().filter(open).map(|op| op.id).collect();
    let wrong =
        failures.iter().filter(|(op, status)| !health::refuses(*status) || open.contains(op));
    wrong.map(|(op, status)| format!("operation {op} was answered {status} while the server ran, and not refused as not_applied")).collect()
}
