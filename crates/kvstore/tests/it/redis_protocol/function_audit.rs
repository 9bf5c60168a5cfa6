//! Every committed change of a function library gets an audit line, and nothing else does.

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    access::{ROOT_TOKEN, authenticate, run_token_command, start_with_root_token},
    backends::reset_cluster,
};
use crate::{
    server::collections::call,
    support::{
        backend::{Backend, test_each_backend},
        cluster_nodes::TestCluster,
        libraries::{library, load},
        resp_client::{LISTEN, RespClient, assert_starts_with, split_command},
        running::{ServerProcess, eventually},
    },
};

test_each_backend!(only_committed_changes_are_logged);

/// Each pipeline with the changes that it logs. `NAME=RESULT` stands for the code of a library.
const STEPS: &[(&str, &[&str])] = &[
    ("FUNCTION LOAD a=1", &["load a"]),
    ("FUNCTION LOAD a=2", &[]),
    ("FUNCTION LOAD REPLACE a=1", &[]),
    ("FUNCTION LOAD REPLACE a=2", &["load a"]),
    ("FUNCTION LOAD b=(", &[]),
    ("FUNCTION IMPORT a=2 b=1 c=1", &["import b", "import c"]),
    ("FUNCTION IMPORT d=1 e=(", &[]),
    ("FUNCTION DELETE absent; FUNCTION DELETE b", &["delete b"]),
    ("MULTI; FUNCTION LOAD d=1; FUNCTION DELETE c; EXEC", &["load d", "delete c"]),
    ("MULTI; FUNCTION FLUSH; EVAL return(('x'):rep(1e8)) 0; EXEC; SET k 1", &[]),
    ("MULTI; FUNCTION FLUSH; DISCARD; FUNCTION LIST; FCALL a 0", &[]),
    ("FUNCTION FLUSH", &["flush"]),
];

fn send(wire: &mut RespClient, pipeline: &str) {
    let mut commands = Vec::from_iter(pipeline.split("; ").map(split_command));
    for word in commands.iter_mut().flatten() {
        if let Some((name, result)) = String::from_utf8_lossy(word).split_once('=') {
            *word = library(name, &format!("return {result}")).into();
        }
    }
    wire.pipeline(&commands).expect("replies");
}

fn audit_lines(server: &ServerProcess) -> Vec<Value> {
    let log = server.log();
    let lines = log.lines().filter(|line| line.contains("changed the function libraries"));
    lines.filter_map(|line| serde_json::from_str(line).ok()).collect()
}

fn field<'a>(line: &'a Value, name: &str) -> &'a str {
    line.get(name).and_then(Value::as_str).unwrap_or_default()
}

/// Returns the subcommand and the library of a line.
fn change_of(line: &Value) -> String {
    let subcommand = field(line, "command").trim_start_matches("function ");
    format!("{subcommand} {}", field(line, "library")).trim_end().into()
}

fn only_committed_changes_are_logged(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut wire = RespClient::connect(&server);
    for (pipeline, _) in STEPS {
        send(&mut wire, pipeline);
    }

    call(&server, "POST redis/", &json!(["FUNCTION", "LOAD", library("http", "return 1")]));
    server.wait_for(r#""library":"http""#);

    let expected = STEPS.iter().flat_map(|(_, changes)| changes.iter().copied());
    let logged = Vec::from_iter(audit_lines(&server).iter().map(change_of));
    assert_eq!(logged, Vec::from_iter(expected.chain(["load http"])));
}

#[test]
fn line_names_the_token_and_the_client() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    let mut root = authenticate(&server, ROOT_TOKEN);

    let token = run_token_command(&server, "create worker --rights read,write --prefix jobs:");
    let refused = load(&mut authenticate(&server, &token), &library("refused", "return 1"));
    assert_starts_with(&refused, "-NOPERM");

    let token = run_token_command(&server, "create deployer --rights read,write");
    load(&mut authenticate(&server, &token), &library("a", "return 1"));
    assert_eq!(root.query("FUNCTION FLUSH"), "+OK");
    server.wait_for("function flush");

    let [loaded, flushed] = &audit_lines(&server)[..] else { panic!("{}", server.log()) };
    assert_eq!([field(loaded, "by"), field(flushed, "by")], ["deployer", "-"]);
    assert_starts_with(field(loaded, "client"), "127.0.0.1:");

    let undo_at = |line: &Value| line.get("undo_at").and_then(Value::as_u64).expect("a revision");
    assert_eq!(undo_at(flushed), undo_at(loaded) + 1);
}

#[test]
fn change_through_any_cluster_node_is_logged_once() {
    let nodes = TestCluster::new(3);
    let servers = nodes.spawn_members(&LISTEN);
    reset_cluster(&servers);

    for (server, name) in servers.iter().zip(["a", "b", "c"]) {
        assert_eq!(load(&mut RespClient::connect(server), &library(name, "return 1")), name);
    }

    let changes = || {
        let lines = servers.iter().flat_map(audit_lines);
        let mut changes = Vec::from_iter(lines.map(|line| change_of(&line)));
        changes.sort();
        changes
    };
    eventually("three changes are logged", || changes().len() >= 3);
    assert_eq!(changes(), ["load a", "load b", "load c"]);
}
