//! Measures a node's resource use from outside its process.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::Context as _;
use kvstore_testkit::Node;

pub(super) struct UsageSample {
    pub(super) time: f64,
    pub(super) memory_mib: f64,
    pub(super) disk_mib: f64,
    pub(super) open_files: f64,
}

type Reading = fn(&UsageSample) -> f64;

pub(super) const RESOURCES: [(&str, Reading); 3] = [
    ("Resident memory (MiB)", |sample| sample.memory_mib),
    ("Data directory (MiB)", |sample| sample.disk_mib),
    ("Open files and sockets", |sample| sample.open_files),
];

pub(super) fn measure(node: &Node, time: f64) -> anyhow::Result<UsageSample> {
    let process = Path::new("/proc")
        .join(node.server.as_ref().context("the node is down")?.process.pid().to_string());
    let status = fs::read_to_string(process.join("status"))?;
    let kib =
        status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next());
    Ok(UsageSample {
        time,
        memory_mib: kib.context("the node has exited")?.parse::<f64>()? / 1024.0,
        disk_mib: (allocated_bytes(&node.launch.data_dir) >> 20) as f64,
        open_files: fs::read_dir(process.join("fd"))?.count() as f64,
    })
}

/// Ignores files that disappear during the scan. The hard links of a checkpoint share their file's
/// size.
fn allocated_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| allocated_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.blocks() * 512 / file.nlink().max(1)),
    }
}
