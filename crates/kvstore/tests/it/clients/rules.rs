//! Runs the rules in `clients/tests` on every client, behind a proxy that injects faults.

use std::{
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    process::Command,
};

use kvstore_client::{Client, WriteOutcome};
use serde_json::{Map, Value, json};
use tempfile::TempDir;

use super::libraries::{call, client_path, python_environment};
use crate::support::{
    backend::TestDatabase,
    cluster_nodes::TestCluster,
    running::{BINARY, ServerProcess, eventually, expect_exit, run},
};

const TOKEN: &str = "a-token-of-20-letters";

/// Runs test classes of `test_rules.py` against a new server.
fn check_rules(classes: &[&str], driver_port: Option<u16>) {
    let dir = TempDir::new().expect("a directory");
    let token = [("KVSTORE_TOKEN", TOKEN)];
    let server = ServerProcess::start_with(&dir.path().join("data"), &[], &token);
    check_rules_on(&server, classes, driver_port);
    server.stop();
}

fn check_rules_on(server: &ServerProcess, classes: &[&str], driver_port: Option<u16>) {
    let mut command = Command::new(python_environment().join("bin/python"));
    command.args(["-m", "unittest"]).args(classes.iter().map(|name| format!("test_rules.{name}")));
    command.current_dir(client_path("tests")).env("PYTHONDONTWRITEBYTECODE", "1");
    command.env("KVSTORE_TOKEN", TOKEN).env("KVSTORE", BINARY).env("KVSTORE_TEST_URL", &server.url);
    command.envs(driver_port.map(|port| ("KVSTORE_TEST_DRIVER_PORT", port.to_string())));
    expect_exit(&run(command, b""), 0);
}

/// Runs `class` on a single node, a follower of a cluster and a PostgreSQL node.
fn check_rules_on_each_deployment(class: &str) {
    check_rules(&[class], None);

    let layout = TestCluster::new(3);
    let nodes = [0, 1, 2].map(|node| {
        let mut command = layout.command(node, &[0, 1, 2]);
        command.env("KVSTORE_TOKEN", TOKEN);
        ServerProcess::start_command(command)
    });
    eventually("a node leads", || nodes.iter().any(ServerProcess::is_leader));
    let follower = nodes.iter().find(|node| !node.is_leader()).expect("a follower");
    eventually("the follower is ready", || {
        follower.http_get("/readyz").starts_with("HTTP/1.1 200")
    });
    check_rules_on(follower, &[class], None);
    drop(nodes);

    let database = TestDatabase::create();
    let mut command = database.serve_command(&[]);
    command.env("KVSTORE_TOKEN", TOKEN);
    check_rules_on(&ServerProcess::start_command(command), &[class], None);
}

#[test]
fn blocking_python_client_keeps_the_rules() {
    check_rules(&["Threads"], None);
}

#[test]
fn asyncio_client_keeps_the_rules() {
    check_rules(&["Asyncio"], None);
}

#[test]
fn fetch_client_keeps_the_rules() {
    check_rules(&["Fetch"], None);
}

#[test]
fn node_client_keeps_the_rules() {
    check_rules(&["Node"], None);
}

#[test]
fn bursts_succeed_beside_many_watches() {
    check_rules(&["AsyncioBurst"], None);
}

#[test]
fn bursts_succeed_with_the_other_transports() {
    check_rules(&["ThreadsBurst", "FetchBurst", "NodeBurst"], None);
}

#[test]
fn combined_gets_are_independent() {
    check_rules(&["AsyncioGets", "FetchGets", "NodeGets"], None);
}

#[test]
fn combined_calls_are_independent() {
    check_rules(&["AsyncioCalls", "NodeCalls"], None);
}

#[test]
fn increments_count_once_while_responses_are_lost() {
    check_rules_on_each_deployment("NodeCounting");
}

#[test]
fn increments_count_once_with_the_other_client() {
    check_rules_on_each_deployment("AsyncioCounting");
}

#[test]
fn rust_client_and_command_line_keep_the_rules() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    std::thread::spawn(move || drive_rust_client(&listener));
    check_rules(&["Rust", "CommandLine"], Some(port));
}

/// Speaks the protocol of `drivers.py`, with a new client for each connection.
fn drive_rust_client(listener: &TcpListener) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    for stream in listener.incoming().map_while(Result::ok) {
        let mut client = None;
        for line in BufReader::new(&stream).lines().map_while(Result::ok) {
            let [step]: [Value; 1] = serde_json::from_str(&line).expect("one call");
            let url = step.pointer("/client/url").and_then(Value::as_str).expect("a URL");
            let client =
                client.get_or_insert_with(|| Client::new(url, Some(TOKEN)).expect("a client"));
            let reply = match runtime.block_on(call(client, &step, &Map::new())) {
                Ok(result) => json!({ "id": step.get("id"), "result": result }),
                Err(error) => {
                    let is_unknown = error.outcome() == WriteOutcome::Unknown;
                    let outcome = if is_unknown { "unknown" } else { "not_applied" };
                    let error = json!({ "outcome": outcome, "message": error.to_string() });
                    json!({ "id": step.get("id"), "error": error })
                }
            };
            (&stream).write_all(format!("{reply}\n").as_bytes()).expect("the reply is sent");
        }
    }
}
