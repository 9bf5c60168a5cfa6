//! Tests an operator's view of a cluster: `kvstore cluster status`, `kvstore cluster lead`, health,
//! readiness and metrics.

use serde_json::json;
use tempfile::TempDir;

use crate::support::{
    cluster_nodes::TestCluster,
    running::{ServerProcess, eventually, expect_exit, kvstore, run, text},
};

pub(crate) fn wait_until_healthy(server: &ServerProcess) {
    let mut listed = String::new();
    let waited = kvstore_testkit::wait_until(
        "all nodes are healthy",
        std::time::Duration::from_secs(60),
        || {
            let status = server.client(&["cluster", "status", "--check"], b"");
            listed = text(&status.stdout);
            Ok(status.status.success())
        },
    );
    assert!(waited.is_ok(), "not all nodes are healthy:\n{listed}");
}

fn transfer_leadership(server: &ServerProcess, address: &str) {
    eventually("leadership is transferred", || {
        server.client(&["cluster", "lead", address], b"").status.success()
    });
}

#[test]
fn status_health_and_metrics_report_node_failures() {
    let nodes = TestCluster::new(3);
    let [first, second, third] = nodes.spawn_members(&[]);
    wait_until_healthy(&first);
    transfer_leadership(&second, &nodes.address(0));
    let wait_for_metrics = |lines: &[&str]| {
        eventually(&format!("{lines:?}"), || {
            lines.iter().all(|line| first.http_get("/metrics").contains(line))
        })
    };
    wait_for_metrics(&[
        "kvstore_cluster_is_leader 1",
        "kvstore_cluster_nodes_to_spare 1",
        "kvstore_cluster_voters 3",
    ]);
    let reference = include_str!("../../../../../docs/reference/metrics.md");
    for line in first.http_get("/metrics").lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        assert!(
            reference.contains(&format!("`{}", line.split(' ').next().unwrap_or(line))),
            "the reference does not document {line}"
        );
    }

    // A graceful shutdown must not be logged as an error.
    assert!(!third.stop().contains("raft stopped"));
    // The check must fail immediately. Otherwise a rolling restart could stop the next node too
    // early.
    expect_exit(&first.client(&["cluster", "status", "--check"], b""), 1);
    wait_for_metrics(&[
        &format!("kvstore_cluster_node_reachable{{node=\"http://{}\"}} 0", nodes.address(2)),
        "kvstore_cluster_nodes_to_spare 0",
    ]);
    eventually("the remaining nodes serve requests", || {
        first.client(&["cluster", "status"], b"").status.success()
    });
    let listed = expect_exit(&first.client(&["cluster", "status", "--check"], b""), 1);
    assert!(
        listed.lines().any(|line| line.contains(&nodes.address(2))
            && line.contains("\tthe node is not responding")),
        "{listed}"
    );
    let health = first.http_get("/kv-store/v1/health/");
    assert!(
        health.contains(r#""nodes_to_spare":0"#)
            && health.contains(r#""reachable":false,"problem":"the node is not responding"#),
        "{health}"
    );

    // Once only one node remains, `cluster status` must fail instead of still showing that node as
    // the leader.
    drop(second);
    wait_for_metrics(&["kvstore_cluster_has_leader 0"]);
    let status = first.client(&["cluster", "status"], b"");
    expect_exit(&status, 1);
    assert!(
        text(&status.stderr).contains("a majority of the nodes is not responding"),
        "{}",
        text(&status.stderr)
    );
    for path in ["/readyz", "/kv-store/v1/health/leader/"] {
        eventually(path, || first.http_get(path).starts_with("HTTP/1.1 503"));
    }
}

#[test]
fn cluster_init_rejects_a_short_secret_on_a_non_loopback_address() {
    let nodes = TestCluster::new(1);
    ServerProcess::start(&nodes.data(0), &[]).stop();
    let init = |secret: &str| {
        let mut command = kvstore(&[
            "cluster",
            "init",
            "--listen",
            "0.0.0.0:1",
            "--node-url",
            "http://127.0.0.1:1",
            "--data-dir",
        ]);
        command
            .arg(nodes.data(0))
            .env("KVSTORE_CLUSTER_SECRET", secret)
            .env("KVSTORE_TOKEN", "a-token-that-is-long-enough");
        run(command, b"")
    };
    let rejected = init("a");
    expect_exit(&rejected, 2);
    assert!(text(&rejected.stderr).contains("fewer than 16 bytes"), "{}", text(&rejected.stderr));
    expect_exit(&init("0123456789abcdef"), 0);
}

#[test]
fn health_and_status_describe_every_node_starting_with_the_responding_one() {
    let nodes = TestCluster::new(3).started(&[]);
    wait_until_healthy(nodes.server(0));
    let [leader, follower, _] = nodes.roles();
    let server = nodes.server(follower);
    let url = |node: usize| format!("http://{}", nodes.address(node));

    eventually("all nodes are healthy", || server.health("/cluster/healthy_nodes") == 3);
    for (field, expected) in [
        ("replication_enabled", json!(true)),
        ("automatic_failover_enabled", json!(true)),
        ("total_nodes", json!(3)),
        ("required_for_quorum", json!(2)),
        ("has_quorum", json!(true)),
        ("can_accept_writes", json!(true)),
        ("leader", json!(url(leader) + "/kv-store/v1")),
        ("role", json!("follower")),
        ("nodes/0/url", json!(url(follower) + "/kv-store/v1")),
        ("nodes/0/role", json!("follower")),
        ("nodes/0/state", json!("ready")),
    ] {
        assert_eq!(server.health(&format!("/cluster/{field}")), expected, "{field}");
    }

    let id = server.health("/cluster/id");
    let first_line = format!("{}\t{}\tfollower\t", id.as_str().expect("an ID"), url(follower));
    assert!(nodes.status(follower).starts_with(&first_line), "{}", nodes.status(follower));

    let is_number = |field: &str| field.parse::<u64>().is_ok();
    let has_measurements = |line: &&str| {
        let fields: Vec<_> = line.split('\t').collect();
        matches!(fields[..], [_, _, _, lag, contact, "ok"] if is_number(lag) && is_number(contact))
    };
    eventually("each node has a lag and a time since its last response", || {
        nodes.status(follower).lines().filter(has_measurements).count() == 3
    });
}

#[test]
fn single_node_does_not_support_listing_members() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let response = server.http_get("/kv-store/v1/cluster/members/");
    assert!(response.starts_with("HTTP/1.1 501 "), "{response}");
    assert!(response.contains("urn:kvstore:problem:not-supported"), "{response}");
    server.stop();
}
