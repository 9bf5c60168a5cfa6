//! Tests that space returns automatically if a few large rows among many small ones become garbage,
//! and that this rewrites no more than it must.

use std::thread;

use super::reclaim::{compact, data_bytes, metric};
use crate::support::{
    cluster_nodes::{TestCluster, wait_for_leader},
    collections::succeed,
    noise::noise,
    resp_client::{LISTEN, RespClient, start},
    running::{ServerProcess, eventually},
    volume::SmallVolume,
};

const MIB: usize = 1 << 20;
const SMALL_KEYS: usize = 60_000;
/// The values are just small enough to share their files with the small keys.
const VALUE_BYTES: usize = 3_800;

/// Stores the small keys and `count` large values, and returns the keys of those.
fn store(server: &ServerProcess, count: usize) -> Vec<String> {
    let mut wire = RespClient::connect(server);
    wire.fill((0..SMALL_KEYS).map(|number| format!("counter:{number}")));

    let keys: Vec<_> = (0..count).map(|number| format!("large:{number:05}")).collect();
    let data = noise(1, count * VALUE_BYTES);
    let pairs: Vec<_> = keys.iter().zip(data.chunks(VALUE_BYTES)).collect();
    for batch in pairs.chunks(250) {
        let mut command: Vec<&[u8]> = vec![b"MSET"];
        command.extend(batch.iter().flat_map(|(key, value)| [key.as_bytes(), value]));
        assert_eq!(wire.call(&command).to_string(), "+OK");
    }
    keys
}

fn flush_to_files(server: &ServerProcess, count: usize) {
    compact(server);
    eventually("all data is in the files", || data_bytes(server) > count * VALUE_BYTES);
}

/// Runs `template` for each key, with `#` as the placeholder.
fn for_each_key(server: &ServerProcess, keys: &[String], template: &str) {
    let mut wire = RespClient::connect(server);
    for keys in keys.chunks(250) {
        let commands: Vec<_> = keys.iter().map(|key| template.replace('#', key)).collect();
        succeed(&mut wire, &commands.join("; "));
    }
}

#[test]
fn space_returns_however_the_values_became_garbage() {
    let check = |removal: &str, restarts: bool| {
        let (mut server, dir) = start(&[]);
        let keys = store(&server, 2_000);
        flush_to_files(&server, keys.len());
        for_each_key(&server, &keys, removal);
        if restarts {
            server.stop();
            server = ServerProcess::start(&dir.path().join("data"), &LISTEN);
        }

        let case = format!("the space returns after {removal}, with a restart: {restarts}");
        eventually(&case, || data_bytes(&server) < 3 * MIB);
        assert_eq!(RespClient::connect(&server).query("GET counter:7"), "1");
    };

    thread::scope(|scope| {
        for removal in ["DEL #", "PEXPIRE # 1", "SET # small", "DEL #; SET # small"] {
            scope.spawn(move || check(removal, false));
        }
        // Neither the log nor a tombstone shows this garbage after the restart.
        scope.spawn(move || check("SET # small", true));
    });
}

#[test]
fn followers_reclaim_overwritten_values() {
    let layout = TestCluster::new(3);
    let nodes = layout.spawn_members(&LISTEN);
    let leader = &nodes[wait_for_leader(|node| nodes[node].is_leader())];
    let keys = store(leader, 2_000);
    for node in &nodes {
        assert_eq!(RespClient::connect(node).query("STRLEN large:01999"), ":3800");
        flush_to_files(node, keys.len());
    }

    for_each_key(leader, &keys, "SET # small");
    eventually("the space returns", || nodes.iter().all(|node| data_bytes(node) < 3 * MIB));
}

#[test]
fn writes_resume_after_large_values_among_small_keys_are_deleted() {
    let (server, volume) = SmallVolume::start(&[]);
    let keys = store(&server, 2_000);
    flush_to_files(&server, keys.len());

    let mut wire = RespClient::connect(&server);
    let threshold = metric(&server, "kvstore_disk_threshold_bytes");
    volume.set_free_bytes((threshold - 2 * MIB) as u64);
    eventually("the disk is full", || wire.query("SET new 1").starts_with("-OOM"));

    for_each_key(&server, &keys, "DEL #");
    eventually("writes resume", || wire.query("SET new 1") == "+OK");
    eventually("the files have shrunk", || data_bytes(&server) < 3 * MIB);
}

#[test]
fn files_that_no_deletion_overlaps_are_not_rewritten() {
    // A small volume has files of 2 MiB.
    let (server, _volume) = SmallVolume::start(&[]);
    let keys = store(&server, 12_000);
    // The second compaction has to merge files, which divides them by key.
    for _ in 0..2 {
        flush_to_files(&server, keys.len());
        for_each_key(&server, &["a".into(), "z".into()], "SET # 1");
    }
    compact(&server);

    let before = data_bytes(&server);
    for_each_key(&server, &keys[6_000..7_000], "DEL #");
    let written_before = metric(&server, "kvstore_engine_compaction_bytes_total");
    eventually("the space returns", || data_bytes(&server) < before - 3 * MIB);

    let rewritten = metric(&server, "kvstore_engine_compaction_bytes_total") - written_before;
    assert!(rewritten < before / 4, "{rewritten} of {before} bytes were rewritten");
}
