//! Starts each deployment and requires that a scenario succeeds on it. A scenario receives the Redis
//! URLs of all nodes.

use std::process::Output;

use kvstore_testkit::Proxy;

use crate::support::{
    backend::{Backend, TestDatabase},
    cluster_nodes::TestCluster,
    resp_client::port,
    running::{ServerProcess, eventually, expect_exit, run, text},
};

const LISTEN: [&str; 2] = ["--redis-listen", "127.0.0.1:0"];

pub(super) fn on_single_node(scenario: fn(&[String]) -> Output) {
    on_backend(Backend::Embedded, scenario);
}

pub(super) fn on_postgres(scenario: fn(&[String]) -> Output) {
    on_backend(Backend::Postgres, scenario);
}

/// The scenario's connections alternate between the nodes.
pub(super) fn on_two_postgres_nodes(scenario: fn(&[String]) -> Output) {
    let database = TestDatabase::create();
    let [first, second] = [(); 2].map(|()| database.start_node(&LISTEN));
    let balancer = Proxy::start(port(&first)).expect("a proxy");
    balancer.alternate_with(port(&second));
    expect_exit(&scenario(&[format!("redis://127.0.0.1:{}", balancer.port())]), 0);
}

/// The first URL belongs to a follower.
pub(super) fn on_cluster(scenario: fn(&[String]) -> Output) {
    let layout = TestCluster::new(3);
    let mut servers = layout.spawn_members(&LISTEN);
    for server in &servers {
        eventually("the node accepts collections", || accepts_collections(server));
    }
    eventually("a node reports that it leads", || servers.iter().any(ServerProcess::is_leader));
    servers.sort_by_cached_key(ServerProcess::is_leader);
    expect_exit(&scenario(&servers.each_ref().map(url)), 0);
}

fn on_backend(backend: Backend, scenario: fn(&[String]) -> Output) {
    let (server, _storage) = backend.start(&LISTEN);
    expect_exit(&scenario(&[url(&server)]), 0);
    server.stop();
}

fn url(server: &ServerProcess) -> String {
    format!("redis://127.0.0.1:{}", port(server))
}

/// A new cluster rejects collections until its leader has seen the version of every member.
fn accepts_collections(server: &ServerProcess) -> bool {
    let mut command = kvstore_testkit::program("redis-cli");
    command.args(["-u", &url(server), "SADD", "probe", "member"]);
    text(&run(command, b"").stdout).trim().parse::<u8>().is_ok()
}
