//! Compares the throughput of durable PUT and GET with and without an archive, in paired runs.
//!
//! The archive is a directory on the same disk. A local S3 server would compete with kvstore for
//! CPU time, whereas in production it runs on another machine.

use std::path::Path;

use anyhow::Result;

use super::server::{STEP_TIMEOUT, wait_until_archived};
use crate::{
    figures,
    kvstore::{Kvstore, KvstoreConfig},
    load::{
        KeyDistribution, LoadOperation, LoadPacing, LoadSpec, WorkloadSpec, loader::BulkLoader,
    },
    progress::progress,
    report::{BenchReport, median},
    rounds::RoundSchedule,
    workload::{BATCH_ITEMS, VALUE_BYTES, key_count},
};

pub(super) async fn measure(
    binary: &Path,
    work_dir: &Path,
    schedule: RoundSchedule,
    report: &mut BenchReport,
) -> Result<()> {
    let mut ratios = [(figures::ARCHIVE_GET, Vec::new()), (figures::ARCHIVE_PUT, Vec::new())];
    for round in 0..schedule.rounds {
        let archive_dir = tempfile::tempdir_in(work_dir)?;
        let (with, without) = (
            rates(binary, work_dir, Some(archive_dir.path()), schedule),
            rates(binary, work_dir, None, schedule),
        );
        // Alternate which configuration runs first.
        let (with, without) = if round % 2 == 0 {
            (with.await?, without.await?)
        } else {
            let without = without.await?;
            (with.await?, without)
        };
        progress!("GET and PUT per second: {with:.0?} with an archive, {without:.0?} without");
        for ((_, ratios), (with, without)) in ratios.iter_mut().zip(with.into_iter().zip(without)) {
            ratios.push(with / without);
        }
    }
    for (figure, ratios) in ratios {
        report.record(figure, median(&ratios), format!("median of the paired ratios {ratios:.2?}"));
    }
    Ok(())
}

/// Starts a new server and returns its GET and PUT throughput.
async fn rates(
    binary: &Path,
    work_dir: &Path,
    archive_dir: Option<&Path>,
    schedule: RoundSchedule,
) -> Result<Vec<f64>> {
    let settings = archive_dir
        .iter()
        .map(|archive_dir| ("KVSTORE_ARCHIVE", archive_dir.display().to_string()))
        .collect();
    let server = Kvstore::start(KvstoreConfig { binary, work_dir, cgroup: None, settings }).await?;
    let batch = BATCH_ITEMS as u64;
    BulkLoader {
        port: server.port,
        entries: key_count(),
        value_bytes: VALUE_BYTES,
        batch_size: batch,
        connections: 4,
        timeout: STEP_TIMEOUT,
    }
    .run()
    .await?;
    if archive_dir.is_some() {
        wait_until_archived(&server).await?;
    }
    let mut rates = Vec::new();
    for operation in [LoadOperation::Get, LoadOperation::Put] {
        let plan = WorkloadSpec {
            operation,
            keys: KeyDistribution::Uniform(key_count()),
            value_bytes: VALUE_BYTES,
        };
        let load = LoadSpec {
            server: server.load_target(),
            workload: plan,
            connections: 64,
            pace: LoadPacing::Closed,
        };
        rates.push(load.run_for(schedule.time).await?.sample()?.per_second);
    }
    server.stop().await.map(|()| rates)
}
