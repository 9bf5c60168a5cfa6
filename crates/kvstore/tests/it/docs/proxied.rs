//! Tests the unmodified HAProxy and nginx examples. A proxy must not rewrite paths, compress
//! responses or retry writes.

use std::{
    path::PathBuf,
    process::{Command, Output},
    time::Duration,
};

use bytes::Bytes;
use kvstore_client::{Client, ClientError, PutOptions, WriteOutcome};
use kvstore_types::{IdempotencyKey, Key};
use rustix::process::{Pid, Signal, kill_process};
use tokio::{task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::support::running::{DEADLINE, eventually, text};

/// Keys that proxies tend to normalize.
const KEYS: [&str; 9] = ["a/b", "a//b", "/a", "a/", "..", "../b", "a/./b", "50% off/ü", "a%2Fb"];
/// The number of consecutive ports that are reserved for an example.
const EXAMPLE_PORTS: u16 = 100;
/// The number of writes that are in flight while a node is frozen.
const WRITES: usize = 24;
/// The number of writes that are sent while a node is down.
const WRITES_DURING_OUTAGE: usize = 500;
/// The number of clients that write and read while the nodes are restarted.
const LOAD_CLIENTS: usize = 8;
/// The number of times that each node is restarted.
const RESTARTS: usize = 1;
/// The time within which a running node is expected to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A running example deployment, which is shut down when this value is dropped.
pub(crate) struct ExampleDeployment {
    script: PathBuf,
    dir: PathBuf,
    port: u16,
}

impl ExampleDeployment {
    pub(crate) fn up(name: &str) -> Self {
        Self::up_with(name, &["up"])
    }

    pub(crate) fn up_with(name: &str, arguments: &[&str]) -> Self {
        let script = PathBuf::from(env!("CARGO_MANIFEST_DIR"))
            .join("../../examples")
            .join(name)
            .join("run.sh");
        let dir = tempfile::Builder::new()
            .prefix("kvstore-example-")
            .tempdir()
            .expect("a directory")
            .keep();
        let example =
            Self { script, dir, port: kvstore_testkit::free_ports(EXAMPLE_PORTS).expect("ports") };
        let output = example.run(arguments);
        assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
        example
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(&self.script);
        command
            .args(arguments)
            .env("KVSTORE", env!("CARGO_BIN_EXE_kvstore"))
            .env("EXAMPLE_DIR", &self.dir);
        command.env("EXAMPLE_PORT", self.port.to_string()).output().expect("the script runs")
    }

    /// Returns a client for the given node, or for the proxy if `node` is 0.
    pub(crate) fn client(&self, node: u16) -> Client {
        Client::new(&self.url(node), None)
            .expect("a client")
            .with_retries(kvstore_client::Retries::KeyedWrites)
    }

    pub(crate) fn url(&self, node: u16) -> String {
        format!("http://127.0.0.1:{}", self.port + node)
    }

    pub(crate) fn signal(&self, server: &str, signal: Signal) {
        let pid = std::fs::read_to_string(self.dir.join(format!("run/{server}.pid")))
            .expect("a process id");
        let pid = pid.trim().parse().ok().and_then(Pid::from_raw).expect("a number");
        kill_process(pid, signal).expect("the process exists");
        if signal == Signal::STOP {
            eventually("all threads of the process are stopped", || is_stopped(pid));
        }
    }

    /// Returns the name that the example script uses for the current leader, such as `node-1`.
    pub(crate) fn leader(&self) -> String {
        let is_leader = |node: &u16| {
            let url = format!("{}/kv-store/v1/health/leader/", self.url(*node));
            kvstore_testkit::program("curl")
                .args(["-s", "-f", &url])
                .output()
                .expect("curl runs")
                .status
                .success()
        };
        let mut leader = None;
        eventually("a leader is elected", || {
            leader = (1..=3).find(is_leader);
            leader.is_some()
        });
        format!("node-{}", leader.expect("a leader"))
    }
}

fn is_stopped(pid: Pid) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero()))
        .expect("the process exists");
    let stat = |thread: std::fs::DirEntry| {
        std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default()
    };
    threads
        .flatten()
        .map(stat)
        .all(|stat| stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with('T')))
}

impl Drop for ExampleDeployment {
    fn drop(&mut self) {
        self.run(&["clean"]);
    }
}

fn key(name: &str) -> Key {
    Key::new(name).expect("a key")
}

fn value(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

#[tokio::test(flavor = "multi_thread")]
async fn haproxy_is_transparent_and_never_retries_a_write() {
    let example = ExampleDeployment::up("haproxy");
    assert_keys_are_not_rewritten(&example).await;
    wait_until_redis_works(&example);
    assert_responses_are_not_compressed(&example);
    assert_planned_restarts_lose_no_request(&example, false).await;
    assert_writes_are_not_retried(&example).await;
    wait_until_redis_works(&example);
}

#[tokio::test(flavor = "multi_thread")]
async fn nginx_is_transparent_and_never_retries_a_write() {
    let example = ExampleDeployment::up("nginx");
    assert_keys_are_not_rewritten(&example).await;
    assert_responses_are_not_compressed(&example);
    assert_planned_restarts_lose_no_request(&example, true).await;
    assert_writes_are_not_retried(&example).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_behind_haproxy_survives_restarts_and_leader_loss() {
    let example = ExampleDeployment::up("cluster");
    assert_keys_are_not_rewritten(&example).await;
    wait_until_redis_works(&example);
    assert_planned_restarts_lose_no_request(&example, false).await;
    example.signal(&example.leader(), Signal::KILL);
    wait_until_writes_succeed(&example).await;
    wait_until_redis_works(&example);
}

/// nginx has no active health checks. It sends a request to another node only after it fails to
/// connect to a node.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_behind_nginx_survives_restarts_and_skips_a_dead_node() {
    let example = ExampleDeployment::up_with("cluster", &["up", "nginx"]);
    assert_keys_are_not_rewritten(&example).await;
    assert_planned_restarts_lose_no_request(&example, true).await;
    example.signal(&example.leader(), Signal::KILL);
    wait_until_writes_succeed(&example).await;
    let proxy = example.client(0);
    for n in 0..WRITES_DURING_OUTAGE {
        let put =
            proxy.put(&key(&format!("without-{n}")), value("on"), &PutOptions::default()).await;
        assert!(put.is_ok(), "write {n}: {put:?}");
    }
}

async fn assert_keys_are_not_rewritten(example: &ExampleDeployment) {
    let (proxy, node) = (example.client(0), example.client(2));
    for name in KEYS {
        // The client rejects a response for a different key, so this put fails if the proxy
        // rewrites the path.
        let put = proxy.put(&key(name), value(name), &PutOptions::default()).await;
        assert!(put.is_ok(), "{name:?}: {put:?}");
        let entry = node.get(&key(name)).await.expect("a response").expect(name);
        assert_eq!(entry.value.as_deref(), Some(name.as_bytes()), "{name:?}");
        assert_eq!(entry.version, 1, "{name:?} was written more than once");
    }
    // Test paths as a user would type them, with a raw slash, an encoded slash and two consecutive
    // slashes.
    for (path, name) in [
        ("kv/raw/path/", "raw/path"),
        ("kv/raw%2Fcoded/", "raw/coded"),
        ("kv/raw//twice/", "raw//twice"),
    ] {
        let url = format!("{}/kv-store/v1/{path}", example.url(0));
        let put = [
            "-s",
            "-f",
            "--path-as-is",
            "-X",
            "PUT",
            "-H",
            "Content-Type: text/plain",
            "-d",
            "typed",
            &url,
        ];
        let output = kvstore_testkit::program("curl").args(put).output().expect("curl runs");
        assert!(output.status.success(), "PUT {url}: {}", text(&output.stdout));
        assert!(
            node.get(&key(name)).await.expect("a response").is_some(),
            "{path} did not refer to the key {name:?}"
        );
    }
}

fn assert_responses_are_not_compressed(example: &ExampleDeployment) {
    let url = format!("{}/kv-store/v1/kv/?limit=1000", example.url(0));
    let output = kvstore_testkit::program("curl")
        .args(["-s", "-i", "-H", "Accept-Encoding: gzip", &url])
        .output()
        .expect("curl runs");
    let response = text(&output.stdout).to_lowercase();
    assert!(response.starts_with("http/1.1 200"), "{response}");
    assert!(
        !response.contains("content-encoding"),
        "the proxy compressed the response: {response}"
    );
}

/// Restarts two nodes in turn while clients write and read through the proxy over keep-alive
/// connections. Set `with_retries` for nginx. Its example reloads nginx for each restart, and a
/// reload closes keep-alive connections even if a request is just arriving.
async fn assert_planned_restarts_lose_no_request(example: &ExampleDeployment, with_retries: bool) {
    let stop = CancellationToken::new();
    let mut load = JoinSet::new();
    for n in 0..LOAD_CLIENTS {
        let (proxy, stop, key) = (example.client(0), stop.clone(), key(&format!("restarts-{n}")));
        load.spawn(async move {
            let mut completed = 0;
            while !stop.is_cancelled() {
                let idempotency = with_retries
                    .then(|| IdempotencyKey::new(&format!("{n}-{completed}")).expect("a key"));
                let put = proxy
                    .put(&key, value("on"), &PutOptions { idempotency, ..PutOptions::default() })
                    .await;
                assert!(put.is_ok(), "after {completed} requests: {put:?}");
                let mut got = proxy.get(&key).await;
                if with_retries && matches!(got, Err(ClientError::Interrupted { .. })) {
                    got = proxy.get(&key).await;
                }
                assert!(matches!(got, Ok(Some(_))), "after {completed} requests: {got:?}");
                completed += 2;
            }
            completed
        });
    }
    for node in ["node-1", "node-2"].repeat(RESTARTS) {
        let output = tokio::task::block_in_place(|| example.run(&["restart", node]));
        assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    }
    stop.cancel();
    let completed: u64 = load.join_all().await.into_iter().sum();
    assert!(completed > 100, "only {completed} requests completed during the restarts");
}

/// Freezes a node that has writes in flight and then kills it. Those writes must fail, and the
/// proxy must not retry them on another node.
async fn assert_writes_are_not_retried(example: &ExampleDeployment) {
    eventually("the proxy sends requests to both nodes", || {
        let url = format!("{}/kv-store/v1/nothing/", example.url(0));
        let node = || {
            let output = kvstore_testkit::program("curl")
                .args(["-s", "-o", "/dev/null", "-D", "-", &url])
                .output()
                .expect("curl runs");
            let id = text(&output.stdout).lines().find_map(|line| {
                Some(line.strip_prefix("x-request-id: ")?.split('-').next()?.to_owned())
            });
            id.expect("every error response has a request ID that starts with the node's ID")
        };
        node() != node()
    });
    example.signal("node-1", Signal::STOP);
    let mut writes = JoinSet::new();
    for n in 0..WRITES {
        let proxy = example.client(0);
        writes.spawn(async move {
            (n, proxy.put(&key(&format!("once-{n}")), value("once"), &PutOptions::default()).await)
        });
    }
    let (mut stored, mut failed) = (0, Vec::new());
    let timeout = tokio::time::sleep(RESPONSE_TIMEOUT);
    tokio::pin!(timeout);
    let mut killed = false;
    while !writes.is_empty() {
        tokio::select! {
            Some(done) = writes.join_next() => match done.expect("the task does not panic") {
                (_, Ok(_)) => {
                    assert!(!killed, "a write that was sent to the killed node was retried on the \
                        other node");
                    stored += 1;
                }
                (n, Err(error)) => failed.push((n, error)),
            },
            () = &mut timeout, if !killed => {
                // Killing the node fails any writes that the proxy has not timed out yet.
                example.signal("node-1", Signal::KILL);
                killed = true;
            }
        }
    }
    if !killed {
        example.signal("node-1", Signal::KILL);
    }
    assert!(stored > 0, "no write went to the running node");
    assert!(!failed.is_empty(), "no write went to the frozen node");
    let node = example.client(2);
    for (n, error) in failed {
        assert_eq!(error.outcome(), WriteOutcome::Unknown, "write {n}: {error}");
        let entry = node.get(&key(&format!("once-{n}"))).await.expect("a response");
        assert!(entry.is_none(), "write {n} was reported as failed ({error}), but it was applied");
    }
    wait_until_writes_succeed(example).await;
}

/// Waits until the proxy routes writes to the remaining nodes.
async fn wait_until_writes_succeed(example: &ExampleDeployment) {
    let proxy = example.client(0);
    let deadline = Instant::now() + DEADLINE;
    let mut in_a_row = 0;
    while in_a_row < 10 {
        let put = proxy.put(&key("goes-on"), value("on"), &PutOptions::default()).await;
        in_a_row = if put.is_ok() { in_a_row + 1 } else { 0 };
        assert!(
            !matches!(put, Err(ClientError::Refused { .. } | ClientError::BadAnswer(_))),
            "{put:?}"
        );
        assert!(
            Instant::now() < deadline,
            "ten consecutive writes did not succeed within {DEADLINE:?}"
        );
    }
}

fn wait_until_redis_works(example: &ExampleDeployment) {
    let mut set = kvstore_testkit::program("redis-cli");
    set.args(["-p", &(example.port + 10).to_string(), "SET", "through-redis", "1"]);
    eventually("three consecutive connections can write", || {
        (0..3).all(|_| set.output().expect("redis-cli runs").stdout == b"OK\n")
    });
}
