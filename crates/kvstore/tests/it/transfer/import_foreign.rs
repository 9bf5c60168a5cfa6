//! Tests `kvstore import` from other stores: a real Redis, a real etcd, and a Consul export in its
//! documented format.

use std::{path::Path, process::Command};

use kvstore_testkit::{ChildProcess, free_port};
use tempfile::TempDir;

use crate::support::running::{ServerProcess, eventually, expect_exit, run, text};

fn server() -> (ServerProcess, TempDir) {
    let dir = TempDir::new().expect("a directory");
    (ServerProcess::start(&dir.path().join("data"), &[]), dir)
}

fn start_store(program: &'static str, arguments: &[&str]) -> ChildProcess {
    let mut command = Command::new(program);
    command.args(arguments);
    ChildProcess::start(program, command, None)
        .expect("the program is installed (run `make deps-system`)")
}

pub(crate) fn redis(dir: &Path) -> (ChildProcess, u16) {
    let port = free_port().expect("a port");
    let dir = dir.to_str().expect("UTF-8");
    let process = start_store(
        "redis-server",
        &["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", "", "--dir", dir],
    );
    eventually("Redis responds", || text(&redis_cli(port, &["PING"], b"")) == "PONG\n");
    (process, port)
}

pub(crate) fn redis_cli(port: u16, arguments: &[&str], stdin: &[u8]) -> Vec<u8> {
    let mut command = kvstore_testkit::program("redis-cli");
    command.args(["-p", &port.to_string()]).args(arguments);
    run(command, stdin).stdout
}

#[test]
fn redis_import_reports_its_progress_and_connection_errors() {
    let (server, dir) = server();
    let (process, port) = redis(dir.path());
    // Create more keys than one SCAN returns, including text, binary and expiring values.
    let sets: String = (0..3_500).map(|n| format!("SET k{n:04} {n}\n")).collect();
    redis_cli(port, &[], sets.as_bytes());
    redis_cli(port, &["-x", "SET", "bytes"], b"\xff\x00\x01");
    redis_cli(port, &["SET", "soon", "v", "EX", "1000"], b"");
    redis_cli(port, &["-x", "SET", "large"], &vec![b'v'; 6 << 20]);
    redis_cli(port, &["RPUSH", "list", "a", "b"], b"");
    redis_cli(port, &["HSET", "hash", "f", "v"], b"");
    redis_cli(port, &["HSET", "hash2", "f", "v"], b"");

    let url = format!("redis://127.0.0.1:{port}/0");
    let dry = server.client(&["import", "--from-redis", &url, "--dry-run"], b"");
    assert!(
        expect_exit(&dry, 0).contains("3506 would be stored, 0 had expired, 0 can't be stored"),
        "{}",
        text(&dry.stdout)
    );
    let output = server.client(&["import", "--from-redis", &url, "--progress", "json"], b"");
    assert_eq!(expect_exit(&output, 0), "3506 entries stored\n");
    let stderr = text(&output.stderr);
    assert!(stderr.contains("\"keys\":3506,\"keys_total\":3506,"), "{stderr}");

    let keys = expect_exit(&server.client(&["list", "--keys-only"], b""), 0);
    assert_eq!(keys.lines().count(), 3_506, "keys");
    assert_eq!(expect_exit(&server.client(&["get", "k0042"], b""), 0), "42");
    // `redis-cli -x` stored its input unchanged.
    assert_eq!(server.client(&["get", "bytes"], b"").stdout, b"\xff\x00\x01");
    assert_eq!(server.client(&["get", "large"], b"").stdout.len(), 6 << 20);
    let soon: serde_json::Value =
        serde_json::from_str(&expect_exit(&server.client(&["get", "soon", "-o", "json"], b""), 0))
            .expect("JSON");
    assert!(soon["expires_at"].is_string(), "{soon}");

    drop(process);
    let output = server.client(&["import", "--from-redis", &url], b"");
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("cannot connect to Redis"), "{}", text(&output.stderr));
    let output = server.client(&["import", "--from-redis", "localhost"], b"");
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("redis://host:6379/0"), "{}", text(&output.stderr));
    let output = server.client(&["import", "--from-redis", "redis://:a#b/c@127.0.0.1:1"], b"");
    expect_exit(&output, 2);
    assert!(
        text(&output.stderr)
            .contains("percent-encode special characters in the password as %23 (#)"),
        "{}",
        text(&output.stderr)
    );
    server.stop();
}

/// A SCAN can return no keys, or no string keys. The import must not send an empty pipeline in that
/// case, because that fails.
#[test]
fn a_redis_without_strings_is_imported() {
    let (server, dir) = server();
    let (_redis, port) = redis(dir.path());
    let url = format!("redis://127.0.0.1:{port}/0");
    assert_eq!(
        expect_exit(&server.client(&["import", "--from-redis", &url], b""), 0),
        "0 entries stored\n"
    );
    redis_cli(port, &["HSET", "hash", "f", "v"], b"");
    let output = server.client(&["import", "--from-redis", &url], b"");
    assert_eq!(expect_exit(&output, 0), "1 entry stored\n");
    server.stop();
}

/// Importing only some of a cluster's keys must not exit with code 0.
#[test]
fn import_from_one_redis_cluster_node_is_reported_as_partial() {
    let (server, dir) = server();
    let (port, bus) = (free_port().expect("a port"), free_port().expect("a port").to_string());
    let redis_dir = dir.path().to_str().expect("UTF-8");
    let arguments = [
        "--port",
        &port.to_string(),
        "--bind",
        "127.0.0.1",
        "--dir",
        redis_dir,
        "--cluster-enabled",
        "yes",
        "--cluster-port",
        &bus,
    ];
    let _node = start_store("redis-server", &arguments);
    eventually("Redis responds", || text(&redis_cli(port, &["PING"], b"")) == "PONG\n");
    let import =
        || server.client(&["import", "--from-redis", &format!("redis://127.0.0.1:{port}")], b"");
    let output = import();
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("import from each master"), "{}", text(&output.stderr));
    // This user may run neither INFO nor CLUSTER NODES.
    redis_cli(port, &[], b"ACL SETUSER mover on >pw ~* +@read +@connection -@dangerous\n");
    let url = format!("redis://mover:pw@127.0.0.1:{port}/0");
    let output = server.client(&["import", "--from-redis", &url], b"");
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("import from each master"), "{}", text(&output.stderr));
    // A single master that owns every slot has all keys.
    redis_cli(port, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"], b"");
    eventually("the node accepts writes", || {
        text(&redis_cli(port, &["SET", "a", "1"], b"")) == "OK\n"
    });
    // A cluster rejects one MGET for these keys, because they are in different slots.
    redis_cli(port, &["SET", "b", "2"], b"");
    assert_eq!(expect_exit(&import(), 0), "2 entries stored\n");
    server.stop();
}

fn etcdctl(endpoint: &str, arguments: &[&str], stdin: &[u8]) -> Vec<u8> {
    let mut command = kvstore_testkit::program("etcdctl");
    command.env("ETCDCTL_API", "3").args(["--endpoints", endpoint]).args(arguments);
    run(command, stdin).stdout
}

#[test]
fn etcdctl_output_is_imported() {
    let (server, dir) = server();
    let (clients, peers) = (
        format!("http://127.0.0.1:{}", free_port().expect("a port")),
        format!("http://127.0.0.1:{}", free_port().expect("a port")),
    );
    let data = dir.path().join("etcd");
    let arguments = [
        ["--data-dir", data.to_str().expect("UTF-8")],
        ["--listen-client-urls", &clients],
        ["--advertise-client-urls", &clients],
        ["--listen-peer-urls", &peers],
        ["--initial-advertise-peer-urls", &peers],
        ["--initial-cluster", &format!("default={peers}")],
    ];
    let _etcd = start_store("etcd", &arguments.concat());
    eventually("etcd responds", || {
        text(&etcdctl(&clients, &["put", "fruit/apple", "red"], b"")) == "OK\n"
    });
    etcdctl(&clients, &["put", "bytes"], b"\xff\x01");
    etcdctl(&clients, &["put", "empty", ""], b"");
    let lease = text(&etcdctl(&clients, &["lease", "grant", "1000"], b""));
    let lease = lease.split_whitespace().nth(1).expect("a lease");
    etcdctl(&clients, &["put", "leased", "v", "--lease", lease], b"");
    let exported = etcdctl(&clients, &["get", "--prefix", "", "-w", "json"], b"");

    expect_exit(&server.client(&["import", "--format", "etcd", "-"], &exported), 2);
    let output =
        server.client(&["import", "--format", "etcd", "--accept-loss=metadata", "-"], &exported);
    assert_eq!(expect_exit(&output, 0), "4 entries stored\n");
    assert!(text(&output.stderr).contains("1 entry had a lease"), "{}", text(&output.stderr));
    assert_eq!(
        expect_exit(&server.client(&["list", "--keys-only"], b""), 0),
        "bytes\nempty\nfruit/apple\nleased\n"
    );
    assert_eq!(server.client(&["get", "bytes"], b"").stdout, b"\xff\x01");
    assert_eq!(expect_exit(&server.client(&["get", "fruit/apple"], b""), 0), "red");

    // Truncated input is reported, and the entries before the truncation are stored.
    let output =
        server.client(&["import", "--format", "etcd", "-"], &exported[..exported.len() / 2]);
    expect_exit(&output, 2);
    assert!(
        text(&output.stderr).contains("EOF") && text(&output.stderr).contains("1 entry was stored"),
        "{}",
        text(&output.stderr)
    );
    server.stop();
}

/// Sample output of `consul kv export`, with the fields and format that HashiCorp's documentation
/// shows.
const CONSUL: &str = r#"[
	{
		"key": "redis/config/minconns",
		"flags": 0,
		"value": "MQ=="
	},
	{
		"key": "redis/config/folder/",
		"flags": 42,
		"value": ""
	},
	{
		"key": "redis/config/users/admin",
		"flags": 0,
		"value": "/wA=",
		"namespace": "default"
	}
]
"#;

#[test]
fn consul_export_is_imported() {
    let (server, dir) = server();
    let file = dir.path().join("consul.json");
    let path = file.to_str().expect("UTF-8");
    std::fs::write(&file, CONSUL).expect("a file");
    expect_exit(&server.client(&["import", "--format", "consul", path], b""), 2);
    let output =
        server.client(&["import", "--format", "consul", "--accept-loss=metadata", path], b"");
    assert_eq!(expect_exit(&output, 0), "3 entries stored\n");
    assert!(text(&output.stderr).contains("1 entry had flags"), "{}", text(&output.stderr));
    assert_eq!(expect_exit(&server.client(&["get", "redis/config/minconns"], b""), 0), "1");
    assert_eq!(expect_exit(&server.client(&["get", "redis/config/folder/"], b""), 0), "");
    assert_eq!(server.client(&["get", "redis/config/users/admin"], b"").stdout, b"\xff\x00");
    assert_eq!(
        std::fs::read_dir(dir.path()).expect("the directory").count(),
        2,
        "a state file was left behind, although this import cannot be resumed"
    );

    std::fs::write(&file, CONSUL.replace("redis/config/folder/", "").replace("MQ==", "M"))
        .expect("a file");
    let output = server.client(&["import", "--format", "consul", path], b"");
    expect_exit(&output, 2);
    assert!(
        text(&output.stderr).contains("item 1: the value is not valid base64"),
        "{}",
        text(&output.stderr)
    );
    let output = server.client(&["import", "--format", "consul", "--skip-invalid", path], b"");
    assert_eq!(expect_exit(&output, 0), "1 entry stored, 2 skipped\n");
    assert!(
        text(&output.stderr).contains("item 2: invalid key \"\": the key is empty"),
        "{}",
        text(&output.stderr)
    );
    for option in ["--resume", "--with-metadata"] {
        expect_exit(&server.client(&["import", "--format", "consul", path, option], b""), 2);
    }
    server.stop();
}
