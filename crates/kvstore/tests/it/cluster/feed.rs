//! Tests that a cluster's change feed presents a single history, regardless of which node serves it
//! and which node is the leader.

use std::collections::HashMap;

use serde_json::Value;

use crate::support::{
    cluster_nodes::TestCluster,
    running::{ServerProcess, eventually, text},
};

const KEYS: usize = 90;
const NODES: [usize; 3] = [0, 1, 2];

/// Reads a page of changes from a node. Returns `None` if the node responds with 503.
fn page(server: &ServerProcess, query: &str) -> Option<Value> {
    let response = server.http_get(&format!("/kv-store/v1/changes/?{query}"));
    let (headers, body) = response.split_once("\r\n\r\n").expect("headers and a body");
    assert!(
        headers.starts_with("HTTP/1.1 200 ") || headers.starts_with("HTTP/1.1 503 "),
        "{response}"
    );
    headers.starts_with("HTTP/1.1 200 ").then(|| serde_json::from_str(body).expect("JSON"))
}

fn read_next_page(server: &ServerProcess, cursor: &mut String, seen: &mut HashMap<String, u32>) {
    let Some(page) = page(server, &format!("cursor={cursor}")) else { return };
    page.get("next_cursor")
        .and_then(Value::as_str)
        .expect("every page has a cursor")
        .clone_into(cursor);
    for change in page.get("changes").and_then(Value::as_array).expect("a list") {
        *seen
            .entry(change.get("key").and_then(Value::as_str).expect("a key").to_owned())
            .or_default() += 1;
    }
}

#[test]
fn watcher_that_switches_nodes_misses_no_changes_during_failovers() {
    let nodes = TestCluster::with_failovers(3);
    let mut running: Vec<_> = NODES.iter().map(|node| nodes.spawn(*node, &NODES, &[])).collect();
    eventually("the cluster has a leader", || running.iter().any(ServerProcess::is_leader));
    let mut cursor = String::new();
    eventually("a cursor is available", || {
        let first_page = page(&running[0], "");
        cursor = first_page
            .as_ref()
            .and_then(|page| page["next_cursor"].as_str())
            .unwrap_or_default()
            .to_owned();
        first_page.is_some()
    });
    let mut seen: HashMap<String, u32> = HashMap::new();
    for key in 0..KEYS {
        if key % 30 == 10 {
            let leader = running.iter().position(ServerProcess::is_leader).expect("a leader");
            drop(running.remove(leader));
            running.insert(leader, nodes.spawn(leader, &NODES, &[]));
        }
        let name = format!("key-{key}");
        eventually("the write succeeds", || {
            let stored = running[key % 3].client(&["put", &name, "v", "--if-absent"], b"");
            // A failed precondition means that an earlier attempt stored the key and its response
            // was lost.
            stored.status.success() || text(&stored.stderr).contains("condition")
        });
        read_next_page(&running[(key + 1) % 3], &mut cursor, &mut seen);
    }
    eventually("all changes have been received", || {
        read_next_page(&running[0], &mut cursor, &mut seen);
        seen.len() == KEYS
    });
    assert!(seen.values().all(|times| *times == 1), "{seen:?}");
}
