//! Writes two kinds of data that the journal does not track. Ballast is a large, repetitive value
//! that fills the log but compresses to almost nothing in SST files. Cold values are random values
//! that are written once, stay in SST files and give Raft snapshots a realistic size.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use kvstore_testkit::eventually;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

use super::deployment::ClusterDeployment;
use crate::cluster::files::NodeDataDir;
use crate::server::probe;
use crate::workload::request;

const BALLAST_MIB: usize = 4;
/// The most ballast to write while waiting for a new log file. It spans several log files because a
/// slow node may be far behind.
const FILL_MIB_MAX: usize = 320;
/// The most ballast to write while waiting for a log file to be deleted. It exceeds the amount of
/// log that is retained for a slow follower.
const RETAINED_MIB_MAX: usize = 200;
const COLD_VALUES: u64 = 32;
const COLD_VALUE_BYTES: usize = 256 << 10;

/// The pause between two writes while waiting for a node to delete a log file.
const PURGE_POLL_INTERVAL: Duration = Duration::from_millis(900);

/// Writes `mib` MiB of ballast through the given nodes, and checks that all nodes stay within their
/// resource limits.
pub(super) async fn write(
    deployment: &mut ClusterDeployment,
    through: &[usize],
    mib: usize,
) -> anyhow::Result<()> {
    let value = Bytes::from(vec![b'b'; BALLAST_MIB << 20]);
    for _ in 0..mib.div_ceil(BALLAST_MIB) {
        deployment.put(through, "ballast", &value).await?;
        deployment.check_resource_usage()?;
    }
    Ok(())
}

/// Writes ballast until each of `nodes` has started a new log file. Returns the file that was
/// previously the newest on each node.
pub(super) async fn fill_log_file(
    deployment: &mut ClusterDeployment,
    through: &[usize],
    nodes: &[usize],
) -> anyhow::Result<Vec<PathBuf>> {
    let mut newest = Vec::new();
    for index in nodes {
        deployment.wait_until_serving(&[*index])?;
        let files = NodeDataDir::of(deployment.node(*index));
        newest.push((files.log_files().pop().context("no log file exists")?, files));
    }
    for _ in 0..FILL_MIB_MAX / BALLAST_MIB {
        if newest.iter().all(|(file, files)| files.log_files().last() != Some(file)) {
            return Ok(newest.into_iter().map(|(file, _)| file).collect());
        }
        write(deployment, through, BALLAST_MIB).await?;
    }
    anyhow::bail!("a node did not start a new log file after {FILL_MIB_MAX} MiB: {newest:?}")
}

/// Writes ballast through the given nodes until each of them has deleted all of its current log
/// files.
pub(super) async fn write_until_log_purged(
    deployment: &mut ClusterDeployment,
    nodes: &[usize],
) -> anyhow::Result<()> {
    let filled = fill_log_file(deployment, nodes, nodes).await?;
    for _ in 0..RETAINED_MIB_MAX / BALLAST_MIB {
        tokio::time::sleep(PURGE_POLL_INTERVAL).await;
        if !filled.iter().any(|file| file.exists()) {
            return Ok(());
        }
        write(deployment, nodes, BALLAST_MIB).await?;
    }
    anyhow::bail!(
        "one of {filled:?} still exists after another {RETAINED_MIB_MAX} MiB were written"
    )
}

/// Writes the cold values, and then writes ballast until every node has purged the cold values from
/// its log. Does nothing if the cluster already has them.
pub(super) async fn ensure_cold_values(deployment: &mut ClusterDeployment) -> anyhow::Result<()> {
    if !deployment.has_cold_values {
        let all = deployment.all();
        for number in 0..COLD_VALUES {
            deployment.put(&all, &cold_key(number), &cold_value(number)).await?;
        }
        write_until_log_purged(deployment, &all).await?;
        deployment.has_cold_values = true;
    }
    Ok(())
}

/// Checks that the given node returns all cold values intact.
pub(super) async fn check_cold_values(
    deployment: &ClusterDeployment,
    index: usize,
) -> anyhow::Result<()> {
    let node = deployment.node(index);
    for number in 0..COLD_VALUES {
        let read = eventually("a successful read of the cold values", async || {
            request::get(&probe(node), &cold_key(number)).await
        })
        .await?;
        anyhow::ensure!(
            read == Some(cold_value(number)),
            "{} returned a value for {} that differs from the one written",
            node.name,
            cold_key(number)
        );
    }
    Ok(())
}

/// Returns the marker string at the start of a cold value.
pub(super) fn cold_marker(selector: usize) -> String {
    format!("cold value {:02} begins", selector as u64 % COLD_VALUES)
}

fn cold_key(number: u64) -> String {
    format!("cold/{number:02}")
}

fn cold_value(number: u64) -> Bytes {
    let mut noise = vec![0; COLD_VALUE_BYTES];
    SmallRng::seed_from_u64(number).fill_bytes(&mut noise);
    [cold_marker(number as usize).as_bytes(), &noise].concat().into()
}
