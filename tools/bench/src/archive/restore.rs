//! Measures the time to restore from S3 on loopback and from a directory.
//!
//! The baseline is the minimum work of any restore, which is to copy the SST files and the log and
//! start a server on them. Each measurement ends when the last write can be read.

use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    time::Instant,
};

use anyhow::{Result, ensure};
use bytes::Bytes;
use clap::Args;
use http::Method;
use kvstore_testkit::Moto;
use tokio::process::Command;

use super::server::{STEP_TIMEOUT, wait_until_archived};
use crate::{
    figures,
    kvstore::{Kvstore, KvstoreConfig},
    load::{
        KeyDistribution, LoadOperation, LoadPacing, LoadSpec, RunDeadline, WorkloadSpec,
        loader::BulkLoader,
    },
    progress::progress,
    report::{BenchReport, median},
    workload::{key_path, value},
};

const STORED_VALUE_BYTES: usize = 1_000;
const WRITTEN_VALUE_BYTES: usize = 256;
const CHANGES_KEPT_MB: &str = "KVSTORE_CHANGES_KEPT_MB";
/// The storage engine's subdirectory in a new data directory. Its log is in `wal/`.
const DATABASE: &str = "db-000001";

/// The size of the store to restore.
#[derive(Debug, Args)]
pub(crate) struct RestoreSizes {
    /// Megabytes of values in the snapshot. The benchmark needs about five times as much disk space
    #[arg(long, default_value_t = 2_000, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) data_mb: u64,

    /// Number of individual 256-byte writes to send at full speed after the snapshot
    #[arg(long, default_value_t = 3_600_000, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) writes: u64,
}

pub(super) async fn measure(
    binary: &Path,
    work_dir: &Path,
    sizes: &RestoreSizes,
    rounds: usize,
    report: &mut BenchReport,
) -> Result<()> {
    let moto = Moto::start(1_000)?;
    let (bucket, files, directory) =
        (moto.new_bucket()?, work_dir.join("files"), work_dir.join("archive"));
    let entries = sizes.data_mb * 1_000_000 / STORED_VALUE_BYTES as u64;
    let mut server = Kvstore::start(KvstoreConfig {
        binary,
        work_dir,
        cgroup: None,
        settings: vec![(CHANGES_KEPT_MB, "1".into())],
    })
    .await?;
    BulkLoader {
        port: server.port,
        entries,
        value_bytes: STORED_VALUE_BYTES,
        batch_size: 1_000,
        connections: 4,
        timeout: STEP_TIMEOUT,
    }
    .run()
    .await?;
    server.process.stop().await?;
    copy("-a", &server.launch.data_dir, &files).await?;

    let location = format!("s3://{bucket}");
    let archiving =
        [("KVSTORE_ARCHIVE", location.clone().into()), (CHANGES_KEPT_MB, "1000000".into())];
    server.launch.environment = moto.variables().into_iter().chain(archiving).collect();
    write_after_snapshot(&mut server, entries, sizes.writes).await?;
    server.launch.environment = moto.variables();
    move_log(&server.launch.data_dir, &files)?;
    let download = download(&moto, &bucket, &directory)?;

    let (mut copies, mut restores) = (
        Vec::new(),
        [
            (figures::RESTORE_S3, location.as_ref(), Vec::new()),
            (figures::RESTORE_DIRECTORY, directory.as_os_str(), Vec::new()),
        ],
    );
    for _ in 0..rounds {
        copies.push(time_restore(&mut server, entries, RestoreSource::Files(&files)).await?);
        for (_, location, times) in &mut restores {
            times.push(time_restore(&mut server, entries, RestoreSource::Archive(location)).await?);
        }
    }
    for (figure, _, times) in restores {
        let detail = format!("{times:.1?} s compared with {copies:.1?} s; {download}");
        report.record(figure, median(&times) / median(&copies), detail);
    }
    Ok(())
}

/// Starts the server, sends the writes, and stops it once they are archived. The last write creates
/// the key that follows the loaded keys.
async fn write_after_snapshot(server: &mut Kvstore, entries: u64, writes: u64) -> Result<()> {
    server.restart(0).await?;
    wait_until_archived(server).await?;
    progress!("the snapshot is complete");
    let plan = WorkloadSpec {
        operation: LoadOperation::Put,
        keys: KeyDistribution::Uniform(entries),
        value_bytes: WRITTEN_VALUE_BYTES,
    };
    let load = LoadSpec {
        server: server.load_target(),
        workload: plan,
        connections: 64,
        pace: LoadPacing::Closed,
    };
    let sample = load.run(RunDeadline::after_requests(STEP_TIMEOUT, writes)).await?.sample()?;
    ensure!(
        sample.requests == writes,
        "{} of {writes} writes were sent within {STEP_TIMEOUT:?}",
        sample.requests
    );
    progress!("{writes} writes at {:.0} per second", sample.per_second);
    let mut http = server.connect().await?;
    let request = http.request(
        Method::PUT,
        &key_path(entries),
        Bytes::from(format!(r#"{{"value":"{}"}}"#, value(0, WRITTEN_VALUE_BYTES))),
    )?;
    ensure!(http.send(request).await?.status.is_success(), "the last write was rejected");
    wait_until_archived(server).await?;
    server.process.stop().await.map(drop)
}

/// Moves the write-ahead log from `data_dir` into `old_copy`. `old_copy` is a copy of the data
/// directory from before [`write_after_snapshot`] ran, so a server that starts on it replays all of
/// that function's writes.
fn move_log(data_dir: &Path, old_copy: &Path) -> Result<()> {
    let log = PathBuf::from(DATABASE).join("wal");
    fs::remove_dir_all(old_copy.join(&log))?;
    fs::rename(data_dir.join(&log), old_copy.join(&log))?;
    Ok(fs::rename(data_dir.join("MARK"), old_copy.join("MARK"))?)
}

/// Copies a bucket to a directory. Returns a description of how long that took, which shows how
/// much of the restore time is due to the S3 server.
fn download(moto: &Moto, bucket: &str, directory: &Path) -> Result<String> {
    let (names, started_at, mut bytes) = (moto.names(bucket)?, Instant::now(), 0);
    for name in &names {
        let (path, content) = (directory.join(name), moto.get(bucket, name)?);
        fs::create_dir_all(path.parent().unwrap_or(directory))?;
        bytes += content.len();
        fs::write(path, content)?;
    }
    Ok(format!(
        "{} objects totaling {} MB, which moto serves sequentially in {:.1?}",
        names.len(),
        bytes / 1_000_000,
        started_at.elapsed()
    ))
}

enum RestoreSource<'a> {
    Files(&'a Path),
    Archive(&'a OsStr),
}

/// Returns the seconds from an empty data directory until the first successful read of `last_key`.
async fn time_restore(
    server: &mut Kvstore,
    last_key: u64,
    source: RestoreSource<'_>,
) -> Result<f64> {
    let data_dir = server.launch.data_dir.clone();
    let parent = fs::File::open(data_dir.parent().unwrap_or(&data_dir))?;
    fs::remove_dir_all(&data_dir)?;
    rustix::fs::syncfs(&parent)?;
    let started_at = Instant::now();
    match source {
        RestoreSource::Files(files) => copy("-r", files, &data_dir).await?,
        RestoreSource::Archive(location) => {
            let mut restore = server.launch.command();
            run_checked(
                restore
                    .arg("restore")
                    .arg(location)
                    .arg("--data-dir")
                    .arg(&data_dir)
                    .envs(&server.launch.environment),
            )
            .await?;
        }
    }
    rustix::fs::syncfs(&parent)?;
    let fill_time = started_at.elapsed();
    let startup_time = server.restart(last_key).await?;
    server.check_entry(last_key, WRITTEN_VALUE_BYTES).await?;
    progress!("{fill_time:.1?} to fill the directory, {startup_time:.1?} to start");
    server.process.kill().await?;
    Ok((fill_time + startup_time).as_secs_f64())
}

async fn copy(flag: &str, from: &Path, to: &Path) -> Result<()> {
    run_checked(Command::new("cp").args([flag, "--reflink=never"]).args([from, to])).await
}

async fn run_checked(command: &mut Command) -> Result<()> {
    let output = command.kill_on_drop(true).output().await?;
    ensure!(
        output.status.success(),
        "{:?} failed: {}",
        command.as_std().get_program(),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}
