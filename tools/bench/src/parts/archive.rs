//! Measures the effect of archiving on throughput, and the time of a restore.
//!
//! The baseline of a restore is the least that any restore must do, which is to copy the data files
//! and replay the log.

use std::{
    ffi::OsStr,
    fs,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use kvstore_testkit::{LaunchConfig, Moto, installed_packages, wait_until};
use serde_json::Value;

use crate::{
    bench::{Bench, output_of},
    interrupt,
    load::{BASE, Dialect, KeyWorkload, RunLimit, WireProtocol},
    report::{self, figure},
    results::Cell,
    servers::{BenchServer, http, kvstore},
};

const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(3_600);
const CHANGES_KEPT_MB: &str = "KVSTORE_CHANGES_KEPT_MB";
/// The storage engine's log in a new data directory.
const LOG_DIR: &str = "db-000001/wal";

pub(super) fn measure(bench: &Bench) -> Result<()> {
    throughput(bench)?;
    match report::optional("restores", installed_packages("moto")) {
        Some(_) => restores(bench),
        None => Ok(()),
    }
}

/// The archive is a directory, because a local S3 server would compete for CPU time.
fn throughput(bench: &Bench) -> Result<()> {
    let keys = bench.count(100_000);
    let dir = bench.new_dir()?.display().to_string();
    // With this interval, every round includes an upload.
    let with =
        kvstore::single(bench, &[("KVSTORE_ARCHIVE", &dir), ("KVSTORE_ARCHIVE_EVERY", "1s")])?;
    let without = kvstore::single(bench, &[])?;
    with.fill(keys, 100)?;
    without.fill(keys, 100)?;
    with.turn(|| wait_until_archived(&with))?;
    let load = Dialect::Rest.load(KeyWorkload::Put, keys, 100)?;
    let rounds = bench.compare([with.contender(load.clone()), without.contender(load)])?;
    report::table("Workload | Data | With an archive ÷ without");
    bench.data_row("PUT", &report::values(keys, 100), [rounds.ratio(0, 1)]);
    Ok(())
}

fn restores(bench: &Bench) -> Result<()> {
    let entries = bench.scaled(500_000);
    let writes = bench.scaled(300_000);
    let mut launch = kvstore::configure(bench, &[(CHANGES_KEPT_MB, "1")])?;
    let server = kvstore::start([launch.clone()])?;
    server.fill(entries, 1_000)?;
    server.stop()?;
    let files = bench.new_dir()?.join("files");
    output_of(&mut copy(&launch.data_dir, &files))?;

    let moto = Moto::start(1_000)?;
    let bucket = moto.new_bucket()?;
    let location = format!("s3://{bucket}");
    launch.environment = moto.variables();
    let mut archiving = launch.clone();
    archiving.environment.insert("KVSTORE_ARCHIVE", location.clone().into());
    archiving.environment.insert(CHANGES_KEPT_MB, "1000000".into());
    let server = kvstore::start([archiving])?;
    wait_until_archived(&server)?;
    server
        .run(&mut Dialect::Rest.load(KeyWorkload::Put, entries, 256)?, RunLimit::Count(writes))?;
    server.call::<()>("SET last 1")?;
    wait_until_archived(&server)?;
    server.stop()?;

    // With the new log, a server that starts on the earlier files replays all the writes.
    fs::remove_dir_all(files.join(LOG_DIR))?;
    for name in [LOG_DIR, "MARK"] {
        fs::rename(launch.data_dir.join(name), files.join(name))?;
    }
    let directory = bench.new_dir()?;
    report::paragraph(format!(
        "The snapshot has {} MB of values, and {} writes follow it. The archive has {}.",
        figure(entries as f64 / 1e3),
        figure(writes as f64),
        download(&moto, &bucket, &directory)?
    ));
    report::table("Source | Time (s)");
    let baseline = time_restore(&launch, &mut copy(&files, &launch.data_dir))?;
    bench.row("Baseline", [Cell::Range(vec![baseline])]);
    for (name, source) in [
        ("Archive in a directory", directory.as_os_str()),
        ("Archive in S3 (moto on loopback)", OsStr::new(&location)),
    ] {
        let mut restore = launch.command().into_std();
        restore.arg("restore").arg(source).arg("--data-dir").arg(&launch.data_dir);
        let seconds = time_restore(&launch, restore.envs(&launch.environment))?;
        bench.row(name, [Cell::Range(vec![seconds])]);
    }
    Ok(())
}

/// Returns the seconds from an empty data directory until the last write can be read.
fn time_restore(launch: &LaunchConfig, restore: &mut Command) -> Result<f64> {
    let on_same_disk = fs::File::open(&launch.log)?;
    fs::remove_dir_all(&launch.data_dir)?;
    rustix::fs::syncfs(&on_same_disk)?;
    let started = Instant::now();
    output_of(restore)?;
    rustix::fs::syncfs(&on_same_disk)?;
    let server = kvstore::start([launch.clone()])?;
    ensure!(server.call::<bool>("EXISTS last")?, "the restore lost the last write");
    Ok(started.elapsed().as_secs_f64())
}

/// Copies a bucket to a directory, and describes its size.
fn download(moto: &Moto, bucket: &str, directory: &Path) -> Result<String> {
    let names = moto.names(bucket)?;
    let mut bytes = 0;
    for name in &names {
        let path = directory.join(name);
        fs::create_dir_all(path.parent().unwrap_or(directory))?;
        let content = moto.get(bucket, name)?;
        bytes += content.len();
        fs::write(path, content)?;
    }
    Ok(format!("{} MB in {} objects", figure(bytes as f64 / 1e6), names.len()))
}

fn copy(from: &Path, to: &Path) -> Command {
    let mut command = Command::new("cp");
    command.args(["-a", "--reflink=never"]).args([from, to]);
    command
}

fn wait_until_archived(server: &BenchServer) -> Result<()> {
    let port = server.port(WireProtocol::Http)?;
    wait_until("the archive to catch up", ARCHIVE_TIMEOUT, || {
        interrupt::check()?;
        let health: Value = serde_json::from_str(&http::get(port, &format!("{BASE}/health/"))?)?;
        Ok(health.pointer("/archive/restorable_since").is_some_and(Value::is_string)
            && health.pointer("/archive/behind_seconds").is_some_and(|behind| *behind == 0))
    })
}
