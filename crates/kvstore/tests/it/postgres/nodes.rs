//! Tests `REPLICA_NODES` on PostgreSQL, where the health response reports on the other nodes as
//! they start, hang and stop.

use std::net::TcpListener;

use kvstore_testkit::{PostgresServer, free_port};
use rustix::process::Signal;
use serde_json::Value;

use crate::support::{
    backend::TestDatabase,
    running::{ServerProcess, eventually, expect_exit, kvstore, run, text},
};

fn serve(database: &str, port: u16, others: &str) -> ServerProcess {
    let mut command =
        kvstore(&["serve", "--storage", "postgres", "--database-url", database, "--listen"]);
    command.arg(format!("127.0.0.1:{port}")).env("REPLICA_NODES", others);
    ServerProcess::start_command(command)
}

fn health(server: &ServerProcess) -> Value {
    serde_json::from_str(&expect_exit(&server.client(&["health"], b""), 0)).expect("JSON")
}

fn cluster(server: &ServerProcess) -> Value {
    health(server).get("cluster").expect("the cluster field").clone()
}

/// Returns the state of each node, starting with this one.
fn states(server: &ServerProcess) -> Vec<String> {
    let cluster = cluster(server);
    let nodes = cluster.get("nodes").and_then(Value::as_array).expect("a list").iter();
    nodes
        .map(|node| node.get("state").and_then(Value::as_str).expect("a state").to_owned())
        .collect()
}

#[test]
fn health_reports_the_state_of_other_nodes() {
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let database = postgres.create_database().expect("a database");
    let (first, second) = (free_port().expect("a port"), free_port().expect("a port"));
    // Simulate an unrelated web server that accepts connections but is not kvstore.
    let foreign = TcpListener::bind("127.0.0.1:0").expect("a port");
    let foreign_port = foreign.local_addr().expect("an address").port();
    std::thread::spawn(move || {
        for stream in foreign.incoming().flatten() {
            let _ = std::io::Read::read(&mut &stream, &mut [0; 512]);
            let _ = std::io::Write::write_all(
                &mut &stream,
                b"HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n<html/>",
            );
        }
    });
    let one =
        serve(&database, first, &format!("127.0.0.1:{second},http://127.0.0.1:{foreign_port}/"));
    one.wait_for("PostgreSQL, not kvstore, replicates the data");
    eventually("the node that has not started is reported as silent", || {
        states(&one) == ["ready", "silent", "foreign"]
    });
    let cluster_health = cluster(&one);
    assert_eq!(
        (
            &cluster_health["total_nodes"],
            &cluster_health["healthy_nodes"],
            &cluster_health["unhealthy_nodes"]
        ),
        (&3.into(), &1.into(), &2.into()),
        "{cluster_health}"
    );
    assert_eq!(
        (&cluster_health["replication_enabled"], &cluster_health["required_for_quorum"]),
        (&false.into(), &1.into()),
        "{cluster_health}"
    );
    assert_eq!(
        (&cluster_health["has_quorum"], &cluster_health["can_accept_writes"]),
        (&true.into(), &true.into()),
        "{cluster_health}"
    );
    assert_eq!(
        (&cluster_health["automatic_failover_enabled"], &cluster_health["leader"]),
        (&true.into(), &Value::Null),
        "{cluster_health}"
    );
    assert_eq!(
        cluster_health["nodes"][1]["url"],
        format!("http://127.0.0.1:{second}/kv-store/v1"),
        "{cluster_health}"
    );

    // Use the JSON format of `REPLICA_NODES`, which is also accepted.
    let other = serve(
        &database,
        second,
        &format!("[{{\"url\": \"http://127.0.0.1:{first}/kv-store/v1\"}}]"),
    );
    eventually("both see each other", || {
        states(&one)[..2] == ["ready", "ready"] && states(&other) == ["ready", "ready"]
    });
    assert_eq!(cluster(&one)["healthy_nodes"], 2);

    other.signal(Signal::STOP);
    eventually("the hung node is reported as silent without blocking the health check", || {
        states(&one)[..2] == ["ready", "silent"]
    });
    other.signal(Signal::CONT);
    eventually("the resumed node is ready again", || states(&one)[..2] == ["ready", "ready"]);
    other.stop();
    eventually("the stopped node is reported as silent", || {
        states(&one)[..2] == ["ready", "silent"]
    });
    let log = one.stop();
    assert_eq!(log.matches("another node is ready").count(), 2, "{log}");
    assert!(log.contains("another node is not ready"), "{log}");
}

#[test]
fn health_names_no_leader_and_describes_the_shared_database() {
    let database = TestDatabase::create();
    let (writer, idle) = (database.start_node(&[]), database.start_node(&[]));
    assert_eq!(cluster(&idle).get("leader"), Some(&Value::Null));
    let written = expect_exit(&writer.client(&["put", "k", "v", "-o", "json"], b""), 0);
    let written: Value = serde_json::from_str(&written).expect("JSON");
    let revision = written["revision"].as_u64().expect("a revision");
    eventually("health reports the other node's write and the size of the tables", || {
        let storage = &health(&idle)["storage"];
        storage["applied_revision"].as_u64() >= Some(revision)
            && storage["disk_used_bytes"].as_u64() > Some(0)
    });
}

#[test]
fn node_reports_to_its_peers_that_its_database_is_unreachable() {
    let postgres = PostgresServer::start(kvstore_testkit::PostgresOptions::default())
        .expect("PostgreSQL starts");
    let healthy_postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let (first, second) = (free_port().expect("a port"), free_port().expect("a port"));
    let one = serve(
        &healthy_postgres.create_database().expect("a database"),
        first,
        &format!("127.0.0.1:{second}"),
    );
    let other = serve(&postgres.create_database().expect("a database"), second, "");
    eventually("both nodes are ready", || states(&one) == ["ready", "ready"]);
    postgres.stop().expect("PostgreSQL stops");
    eventually("the other node reports that its database is unreachable", || {
        states(&one) == ["ready", "unreachable"]
    });
    assert!(
        one.http_get("/readyz").contains("200 OK"),
        "a node's readiness must not depend on other nodes"
    );
    one.stop();
    other.stop();
}

#[test]
fn invalid_replica_nodes_fails_startup() {
    let mut command = kvstore(&[
        "serve",
        "--storage",
        "postgres",
        "--database-url",
        "postgres://u@h/d",
        "--listen",
        "127.0.0.1:0",
    ]);
    command.env("REPLICA_NODES", "ftp://node2:8000");
    let output = run(command, b"");
    expect_exit(&output, 2);
    let log = text(&output.stderr);
    assert!(log.contains("REPLICA_NODES is invalid") && log.contains("ftp"), "{log}");
}
