//! Tests scans that continue from a cursor that the node has not issued.

#![expect(clippy::indexing_slicing, reason = "an unexpected reply must fail the test")]

use std::collections::BTreeSet;

use crate::support::{
    backend::TestDatabase,
    collections::{items, succeed},
    resp_client::{LISTEN, RespClient, WireReply, assert_starts_with, start},
    running::{ServerProcess, eventually},
};

const KEYS: usize = 5_000;

struct SavedScan {
    command: &'static str,
    cursor: String,
    seen: BTreeSet<WireReply>,
}

impl SavedScan {
    fn new(command: &'static str, cursor: &str) -> Self {
        Self { command, cursor: cursor.into(), seen: BTreeSet::new() }
    }

    fn step(&mut self, server: &ServerProcess) -> Result<(), String> {
        let words =
            Vec::from_iter(self.command.split(' ').chain([&*self.cursor]).map(str::as_bytes));
        let reply = RespClient::connect(server).call(&words);
        let WireReply::List(_, mut parts) = reply else { return Err(reply.to_string()) };
        self.seen.extend(
            items(parts.remove(1)).into_iter().filter(|name| name.to_string().starts_with('k')),
        );
        self.cursor = parts[0].to_string();
        assert!(self.cursor.len() <= 14, "Lua would round {}", self.cursor);
        Ok(())
    }

    fn finish(mut self, server: &ServerProcess) {
        eventually("the scan ends", || {
            self.step(server).map(|()| self.cursor == "0").expect("a page")
        });
        assert_eq!(self.seen.len(), KEYS, "{}", self.command);
    }
}

fn fill(server: &ServerProcess) {
    RespClient::connect(server).fill((0..KEYS).map(|number| format!("k{number}")));
}

#[test]
fn cursor_survives_each_of_several_restarts() {
    let (mut server, dir) = start(&[]);
    fill(&server);
    let mut scan = SavedScan::new("SCAN", "0");
    for _ in 0..3 {
        scan.step(&server).and(scan.step(&server)).unwrap();
        server.stop();
        server = ServerProcess::start(&dir.path().join("data"), &LISTEN);
    }
    scan.finish(&server);
}

#[test]
fn cursor_from_another_store_returns_everything() {
    let (server, _dir) = start(&[]);
    fill(&server);
    let pairs: String = (0..KEYS).map(|number| format!(" {number} k{number}")).collect();
    succeed(
        &mut RespClient::connect(&server),
        &format!("SADD s{pairs}; ZADD z{pairs}; HSET h{pairs}"),
    );
    for command in ["SCAN", "SSCAN s", "ZSCAN z", "HSCAN h"] {
        for cursor in [3_584, u64::MAX] {
            SavedScan::new(command, &cursor.to_string()).finish(&server);
        }
    }
}

#[test]
fn scan_survives_a_failover_but_fails_if_it_alternates_between_nodes() {
    let database = TestDatabase::create();
    let nodes = [(); 2].map(|()| database.start_node(&LISTEN));
    fill(&nodes[0]);
    eventually("the first node is older than the cursors", || {
        !RespClient::connect(&nodes[0]).query("INFO server").contains("uptime_in_seconds:0")
    });
    let mut scan = SavedScan::new("SCAN", "0");
    for node in [0, 1, 1] {
        scan.step(&nodes[node]).unwrap();
    }
    assert_starts_with(&scan.step(&nodes[0]).unwrap_err(), "-ERR invalid cursor");
    scan.finish(&nodes[0]);
}
