//! The examples with HAProxy and nginx, as they stand: what a proxy on the way must not do to paths, answers and writes.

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

/// Names that proxies like to change.
const KEYS: [&str; 9] = ["a/b", "a//b", "/a", "a/", "..", "../b", "a/./b", "50% off/ü", "a%2Fb"];
/// Ports of an example: it counts up from the first.
const EXAMPLE_PORTS: u16 = 100;
/// Writes that are under way when a node stands still.
const WRITES: usize = 24;
/// Writes while a node is gone.
const WRITES_WITHOUT: usize = 500;
/// Clients that write and read while nodes are restarted.
const LOAD_CLIENTS: usize = 8;
/// How often each node is restarted.
const RESTARTS: usize = 1;
/// What a node that runs needs for an answer.
const AT_ONCE: Duration = Duration::from_secs(5);

/// An example that was started. It is ended with this value.
pub(crate) struct Example {
    script: PathBuf,
    folder: PathBuf,
    port: u16,
}

impl Example {
    pub(crate) fn up(name: &str) -> Self {
        Self::up_with(name, &["up"])
    }

    pub(crate) fn up_with(name: &str, arguments: &[&str]) -> Self {
        let script = PathBuf::from(env!("CARGO_MANIFEST_DIR"))
            .join("../../examples")
            .join(name)
            .join("run.sh");
        let folder =
            tempfile::Builder::new().prefix("kvstore-example-").tempdir().expect("a folder").keep();
        let example = Self {
            script,
            folder,
            port: kvstore_testkit::free_ports(EXAMPLE_PORTS).expect("ports"),
        };
        let output = example.run(arguments);
        assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
        example
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(&self.script);
        command
            .args(arguments)
            .env("KVSTORE", env!("CARGO_BIN_EXE_kvstore"))
            .env("EXAMPLE_DIR", &self.folder);
        command.env("EXAMPLE_PORT", self.port.to_string()).output().expect("the script runs")
    }

    /// A client of the proxy (0), or of a node.
    pub(crate) fn client(&self, node: u16) -> Client {
        Client::new(&self.url(node), None)
            .expect("a client")
            .with_retries(kvstore_client::Retries::KeyedWrites)
    }

    pub(crate) fn url(&self, node: u16) -> String {
        format!("http://127.0.0.1:{}", self.port + node)
    }

    pub(crate) fn signal(&self, server: &str, signal: Signal) {
        let pid = std::fs::read_to_string(self.folder.join(format!("run/{server}.pid")))
            .expect("a process id");
        let pid = pid.trim().parse().ok().and_then(Pid::from_raw).expect("a number");
        kill_process(pid, signal).expect("it runs");
        if signal == Signal::STOP {
            eventually("all its threads stand still", || stands_still(pid));
        }
    }

    /// The node that leads a cluster, by its name in the example.
    pub(crate) fn leader(&self) -> String {
        let leads = |node: &u16| {
            let url = format!("{}/kv-store/v1/health/leader/", self.url(*node));
            Command::new("curl")
                .args(["-s", "-f", &url])
                .output()
                .expect("curl runs")
                .status
                .success()
        };
        let mut leader = None;
        eventually("a node leads", || {
            leader = (1..=3).find(leads);
            leader.is_some()
        });
        format!("node-{}", leader.expect("a leader"))
    }
}

fn stands_still(pid: Pid) -> bool {
    let threads =
        std::fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero())).expect("it runs");
    let stat = |thread: std::fs::DirEntry| {
        std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default()
    };
    threads
        .flatten()
        .map(stat)
        .all(|stat| stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with('T')))
}

impl Drop for Example {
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
async fn haproxy_changes_nothing_and_never_repeats_a_write() {
    let example = Example::up("haproxy");
    keys_pass_as_they_are(&example).await;
    answers_are_not_compressed(&example);
    planned_restarts_lose_no_request(&example, false).await;
    a_write_is_sent_once(&example).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nginx_changes_nothing_and_never_repeats_a_write() {
    let example = Example::up("nginx");
    keys_pass_as_they_are(&example).await;
    answers_are_not_compressed(&example);
    planned_restarts_lose_no_request(&example, true).await;
    a_write_is_sent_once(&example).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_behind_haproxy_loses_no_request_to_restarts_and_goes_on_without_its_leader() {
    let example = Example::up("cluster");
    keys_pass_as_they_are(&example).await;
    planned_restarts_lose_no_request(&example, false).await;
    example.signal(&example.leader(), Signal::KILL);
    goes_on(&example).await;
}

/// nginx asks no node how it is: what it can't send to a node that is gone goes to another one.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_behind_nginx_loses_no_request_to_restarts_and_no_write_to_a_node_that_is_gone() {
    let example = Example::up_with("cluster", &["up", "nginx"]);
    keys_pass_as_they_are(&example).await;
    planned_restarts_lose_no_request(&example, true).await;
    example.signal(&example.leader(), Signal::KILL);
    goes_on(&example).await;
    let proxy = example.client(0);
    for n in 0..WRITES_WITHOUT {
        let put =
            proxy.put(&key(&format!("without-{n}")), value("on"), &PutOptions::default()).await;
        assert!(put.is_ok(), "write {n}: {put:?}");
    }
}

async fn keys_pass_as_they_are(example: &Example) {
    let (proxy, node) = (example.client(0), example.client(2));
    for name in KEYS {
        // The client refuses an answer about another key.
        let put = proxy.put(&key(name), value(name), &PutOptions::default()).await;
        assert!(put.is_ok(), "{name:?}: {put:?}");
        let entry = node.get(&key(name)).await.expect("an answer").expect(name);
        assert_eq!(entry.value.as_deref(), Some(name.as_bytes()), "{name:?}");
        assert_eq!(entry.version, 1, "{name:?} was written more than once");
    }
    // What a person types: raw slashes, an encoded one, and two in a row.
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
        let output = Command::new("curl").args(put).output().expect("curl runs");
        assert!(output.status.success(), "PUT {url}: {}", text(&output.stdout));
        assert!(
            node.get(&key(name)).await.expect("an answer").is_some(),
            "{path} did not name {name:?}"
        );
    }
}

fn answers_are_not_compressed(example: &Example) {
    let url = format!("{}/kv-store/v1/kv/?limit=1000", example.url(0));
    let output = Command::new("curl")
        .args(["-s", "-i", "-H", "Accept-Encoding: gzip", &url])
        .output()
        .expect("curl runs");
    let answer = text(&output.stdout).to_lowercase();
    assert!(answer.starts_with("http/1.1 200"), "{answer}");
    assert!(!answer.contains("content-encoding"), "the proxy compresses: {answer}");
}

/// Both nodes are restarted, one after the other, while clients write and read through the proxy over connections that they keep. With
/// nginx they ask again where a connection ends: a reload closes those that it keeps, also where a request is just coming.
async fn planned_restarts_lose_no_request(example: &Example, again: bool) {
    let stop = CancellationToken::new();
    let mut load = JoinSet::new();
    for n in 0..LOAD_CLIENTS {
        let (proxy, stop, key) = (example.client(0), stop.clone(), key(&format!("restarts-{n}")));
        load.spawn(async move {
            let mut answered = 0;
            while !stop.is_cancelled() {
                let idempotency =
                    again.then(|| IdempotencyKey::new(&format!("{n}-{answered}")).expect("a key"));
                let put = proxy
                    .put(&key, value("on"), &PutOptions { idempotency, ..PutOptions::default() })
                    .await;
                assert!(put.is_ok(), "after {answered} requests: {put:?}");
                let mut got = proxy.get(&key).await;
                if again && matches!(got, Err(ClientError::Interrupted { .. })) {
                    got = proxy.get(&key).await;
                }
                assert!(matches!(got, Ok(Some(_))), "after {answered} requests: {got:?}");
                answered += 2;
            }
            answered
        });
    }
    for node in ["node-1", "node-2"].repeat(RESTARTS) {
        let output = tokio::task::block_in_place(|| example.run(&["restart", node]));
        assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    }
    stop.cancel();
    let answered: u64 = load.join_all().await.into_iter().sum();
    assert!(answered > 100, "only {answered} requests while the nodes were restarted");
}

/// A node stands still with writes in hand, and then is killed: those writes fail, and are done by nobody else.
async fn a_write_is_sent_once(example: &Example) {
    eventually("the proxy sends requests to both nodes", || {
        let url = format!("{}/kv-store/v1/nothing/", example.url(0));
        let node = || {
            let output = Command::new("curl")
                .args(["-s", "-o", "/dev/null", "-D", "-", &url])
                .output()
                .expect("curl runs");
            let id = text(&output.stdout).lines().find_map(|line| {
                Some(line.strip_prefix("x-request-id: ")?.split('-').next()?.to_owned())
            });
            id.expect("each refusal has an id that begins with the node's")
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
    let patience = tokio::time::sleep(AT_ONCE);
    tokio::pin!(patience);
    let mut killed = false;
    while !writes.is_empty() {
        tokio::select! {
            Some(done) = writes.join_next() => match done.expect("a task that ends") {
                (_, Ok(_)) => {
                    assert!(!killed, "a write that a killed node had was done by the other");
                    stored += 1;
                }
                (n, Err(error)) => failed.push((n, error)),
            },
            () = &mut patience, if !killed => {
                // Where the proxy has not cut them off yet, this does.
                example.signal("node-1", Signal::KILL);
                killed = true;
            }
        }
    }
    if !killed {
        example.signal("node-1", Signal::KILL);
    }
    assert!(stored > 0, "no write went to the node that runs");
    assert!(!failed.is_empty(), "no write went to the node that stood still");
    let node = example.client(2);
    for (n, error) in failed {
        assert_eq!(error.outcome(), WriteOutcome::Unknown, "write {n}: {error}");
        let there = node.get(&key(&format!("once-{n}"))).await.expect("an answer");
        assert!(there.is_none(), "write {n} was answered as failed ({error}), and somebody did it");
    }
    goes_on(example).await;
}

/// With one node left, the proxy finds it.
async fn goes_on(example: &Example) {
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
        assert!(Instant::now() < deadline, "no ten writes in a row within {DEADLINE:?}");
    }
}
