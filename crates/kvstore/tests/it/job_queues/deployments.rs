//! Starts each deployment and requires that a scenario succeeds on it. A scenario receives the Redis
//! URLs of all nodes.

use std::process::{Command, Output};

use crate::{
    redis_protocol::port,
    support::{
        backend::Backend,
        cluster_nodes::ClusterLayout,
        running::{ServerProcess, eventually, expect_exit, run, text},
    },
};

const LISTEN: [&str; 2] = ["--redis-listen", "127.0.0.1:0"];
const NODES: [usize; 3] = [0, 1, 2];
const ATTEMPTS_MAX: usize = 3;
/// Parts of the errors for a transaction that ran or waited for too long.
const STALL_ERRORS: [&str; 2] = ["ran for too long", "TRYAGAIN"];

pub(super) fn on_single_node(scenario: fn(&[String]) -> Output) {
    on_backend(Backend::Embedded, scenario);
}

pub(super) fn on_postgres(scenario: fn(&[String]) -> Output) {
    on_backend(Backend::Postgres, scenario);
}

/// The first URL belongs to a follower.
pub(super) fn on_cluster(scenario: fn(&[String]) -> Output) {
    expect_success(|| {
        let layout = ClusterLayout::new(NODES.len());
        let mut servers = NODES.map(|node| layout.start_with(node, &NODES, &LISTEN));
        for server in &servers {
            eventually("the node accepts collections", || accepts_collections(server));
        }
        eventually("a node reports that it leads", || servers.iter().any(ServerProcess::is_leader));
        servers.sort_by_cached_key(|server| metric(server, "kvstore_cluster_is_leader"));
        let terms = || servers.each_ref().map(|server| metric(server, "kvstore_cluster_term"));
        let terms_before = terms();
        let output = scenario(&servers.each_ref().map(url));
        ScenarioAttempt { output, had_election: terms() != terms_before }
    });
}

fn on_backend(backend: Backend, scenario: fn(&[String]) -> Output) {
    expect_success(|| {
        let (server, _storage) = backend.start(&LISTEN);
        let output = scenario(&[url(&server)]);
        server.stop();
        ScenarioAttempt { output, had_election: false }
    });
}

struct ScenarioAttempt {
    output: Output,
    had_election: bool,
}

/// A stalled machine can cause an election or make a command exceed a time limit. Some libraries do
/// not retry the resulting errors, so a scenario that fails in this way is repeated from the start.
fn expect_success(attempt: impl Fn() -> ScenarioAttempt) {
    for number in 1..=ATTEMPTS_MAX {
        let ScenarioAttempt { output, had_election } = attempt();
        let printed = text(&output.stdout) + &text(&output.stderr);
        let was_stalled = had_election || STALL_ERRORS.iter().any(|error| printed.contains(error));
        if output.status.success() || !was_stalled || number == ATTEMPTS_MAX {
            expect_exit(&output, 0);
            return;
        }
    }
}

fn url(server: &ServerProcess) -> String {
    format!("redis://127.0.0.1:{}", port(server))
}

/// A new cluster rejects collections until its leader has seen the version of every member.
fn accepts_collections(server: &ServerProcess) -> bool {
    let mut command = Command::new("redis-cli");
    command.args(["-u", &url(server), "SADD", "probe", "member"]);
    text(&run(command, b"").stdout).trim().parse::<u8>().is_ok()
}

fn metric(server: &ServerProcess, name: &str) -> u64 {
    server.metric(name).expect("the metric") as u64
}
