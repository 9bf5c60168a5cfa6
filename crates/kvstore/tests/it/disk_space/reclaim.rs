//! Tests that deleted data and old log files leave the disk, and that the server counts all files.

use std::{path::Path, process::Command};

use crate::support::{
    cluster_nodes::{TestCluster, wait_for_leader},
    noise::noise,
    resp_client::{LISTEN, RespClient, start},
    running::{ServerProcess, eventually, expect_exit, run, text},
    volume::SmallVolume,
};

const MIB: usize = 1 << 20;

pub(super) fn metric(server: &ServerProcess, name: &str) -> usize {
    eventually(name, || server.metric(name).is_some());
    server.metric(name).expect("the metric") as usize
}

pub(super) fn data_bytes(server: &ServerProcess) -> usize {
    metric(server, "kvstore_engine_table_files_bytes")
        + metric(server, "kvstore_engine_blob_files_bytes")
}

fn du(dir: &Path) -> usize {
    let mut command = Command::new("du");
    command.args(["--summarize", "--block-size=1"]).arg(dir);
    let output = text(&run(command, b"").stdout);
    output.split('\t').next().and_then(|bytes| bytes.parse().ok()).expect("a size")
}

/// Stores `data` in values of `size` bytes, and returns the keys of every second value.
fn store(server: &ServerProcess, data: &[u8], size: usize) -> Vec<String> {
    let keys: Vec<_> = (0..data.len() / size).map(|number| format!("{size}:{number}")).collect();
    let pairs: Vec<_> = keys.iter().zip(data.chunks(size)).collect();
    let mut wire = RespClient::connect(server);
    for batch in pairs.chunks(MIB / size) {
        let mut command: Vec<&[u8]> = vec![b"MSET"];
        command.extend(batch.iter().flat_map(|(key, value)| [key.as_bytes(), value]));
        assert_eq!(wire.call(&command).to_string(), "+OK");
    }
    keys.into_iter().step_by(2).collect()
}

pub(super) fn compact(server: &ServerProcess) {
    let output = expect_exit(&server.client(&["compact", "-o", "json"], b""), 0);
    assert!(output.contains("disk_used_bytes_before"), "{output}");
}

#[test]
fn deleted_and_expired_values_of_every_size_are_reclaimed_after_a_restart() {
    let ((server, dir), data) = (start(&[]), noise(1, 16 * MIB));
    let halves = [2_000, 50_000, MIB / 4].map(|size| store(&server, &data, size));
    compact(&server);
    eventually("all data is flushed", || data_bytes(&server) > 47 * MIB);
    let mut wire = RespClient::connect(&server);
    for (number, keys) in halves.concat().chunks(16).enumerate() {
        let remove =
            |key| if number % 2 == 0 { format!("DEL {key}") } else { format!("PEXPIRE {key} 1") };
        assert!(!wire.query(&keys.iter().map(remove).collect::<Vec<_>>().join("; ")).contains('-'));
    }
    drop(server);
    let server = ServerProcess::start(&dir.path().join("data"), &LISTEN);
    eventually("half of the space is free", || data_bytes(&server) < 28 * MIB);
    let kept = RespClient::connect(&server).call(&[b"GET", b"262144:1"]);
    assert!(kept == crate::support::resp_client::WireReply::Bulk(data[MIB / 4..MIB / 2].to_vec()));
}

#[test]
fn compact_reclaims_small_amounts_and_health_counts_all_files() {
    let (server, dir) = start(&[]);
    let half = store(&server, &noise(1, 4 * MIB), MIB / 4);
    compact(&server);
    eventually("all data is flushed", || data_bytes(&server) / MIB == 4);
    assert_eq!(RespClient::connect(&server).query(&format!("DEL {}", half.join(" "))), ":8");
    compact(&server);
    eventually("half of the space is free", || data_bytes(&server) / MIB == 2);
    eventually("health and the metric agree with du", || {
        let used = metric(&server, "kvstore_disk_used_bytes");
        let health = server.http_get("/kv-store/v1/health/");
        used.abs_diff(du(&dir.path().join("data"))) < MIB / 4
            && health.contains(&format!("\"disk_used_bytes\":{used}"))
    });
}

#[test]
fn ttl_changes_use_an_allowance_that_each_full_disk_renews() {
    let (server, volume) = SmallVolume::start(&[("KVSTORE_FREE_SPACE_FLOOR_MB", "640")]);
    let mut wire = RespClient::connect(&server);
    wire.call(&[b"SET", b"large", &noise(1, MIB)]);
    for _ in 0..2 {
        std::fs::write(volume.path.join("other"), vec![0; 384 * MIB]).unwrap();
        eventually("the disk is full", || wire.query("INCR probe").starts_with("-OOM"));
        let accepted = (900..940).filter(|ttl| wire.query(&format!("EXPIRE large {ttl}")) == ":1");
        assert_eq!(accepted.count(), 16);
        std::fs::remove_file(volume.path.join("other")).unwrap();
        eventually("writes resume", || wire.query("INCR probe").starts_with(':'));
    }
}

/// Every blob file keeps most of its values, so no space returns without copying them.
#[test]
fn scattered_deletes_are_reclaimed_with_any_amount_of_free_space() {
    let data = noise(1, 48 * MIB);
    for free_mib in [0, 20, 33] {
        let (server, volume) = SmallVolume::start(&[]);
        let half = store(&server, &data, MIB / 4);
        compact(&server);
        eventually("all data is flushed", || data_bytes(&server) >= 48 * MIB);
        volume.set_free_bytes(free_mib << 20);
        let keys: Vec<_> = half.into_iter().step_by(4).collect();
        assert_eq!(RespClient::connect(&server).query(&format!("DEL {}", keys.join(" "))), ":24");
        eventually("space is reclaimed", || data_bytes(&server) < 47 * MIB);
    }
}

/// RocksDB treats this failure as temporary, so flushes keep working.
#[test]
fn compact_reports_a_compaction_that_ran_out_of_space() {
    let (server, volume) = SmallVolume::start(&[]);
    let half = store(&server, &noise(1, 4 * MIB), 2_000);
    compact(&server);
    // These are too few for the server to compact automatically.
    RespClient::connect(&server).fill(half.into_iter().take(100));
    // A backup flushes the writes, so that only the compaction needs a new file.
    assert!(server.http_get("/kv-store/v1/backup/").starts_with("HTTP/1.1 200"));
    eventually("the checkpoint is removed", || {
        crate::backup::create::checkpoint_count(&volume.path.join("data")) == 0
    });
    let create = |number: &u32| std::fs::File::create(volume.path.join(number.to_string())).is_ok();
    assert!((0..).take_while(create).count() > 0);
    let output = server.client(&["compact"], b"");
    assert!(!output.status.success() && text(&output.stderr).contains("space"), "{output:?}");
}

/// With this much memory, the write buffers never fill up and trigger a flush.
const SHORT_LOG: [&str; 6] =
    ["--redis-listen", "127.0.0.1:0", "--changes-kept-mb", "1", "--memory-mb", "2048"];

/// Writes more than one log file to a single key, and waits until each node has deleted that file.
fn overwrite_one_key(leader: &ServerProcess, nodes: &[ServerProcess]) {
    let (mut wire, value) = (RespClient::connect(leader), noise(1, 32 << 10));
    for _ in 0..72 * MIB / value.len() {
        assert_eq!(wire.call(&[b"SET", b"hot", &value]).to_string(), "+OK");
    }
    for node in nodes {
        eventually("the metrics are current", || {
            metric(node, "kvstore_engine_wal_bytes_total") > 72 * MIB
        });
        eventually("the log is short", || metric(node, "kvstore_engine_wal_size_bytes") < 72 * MIB);
    }
}

#[test]
fn log_of_one_hot_key_is_trimmed() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = [ServerProcess::start(dir.path(), &SHORT_LOG)];
    overwrite_one_key(&nodes[0], &nodes);
}

#[test]
fn log_of_one_hot_key_is_trimmed_in_a_cluster() {
    let layout = TestCluster::new(3);
    let nodes = layout.spawn_members(&SHORT_LOG);
    overwrite_one_key(&nodes[wait_for_leader(|node| nodes[node].is_leader())], &nodes);
}
