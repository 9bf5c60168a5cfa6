//! Tests that nodes use the coordinator while they cannot trust their map, and keep serving.

use std::time::Duration;

use kvstore_testkit::{Proxy, TrafficFlow};

use super::{Deployment, WORKERS, sql};
use crate::support::{
    collections::succeed,
    resp_client::RespClient,
    running::{ServerProcess, eventually},
};

fn await_problem(node: &ServerProcess, problem: &str) {
    eventually(problem, || node.health("/storage/problem").to_string().contains(problem));
    assert_eq!(node.health("/status"), "degraded");
}

#[test]
#[ignore = "needs Citus"]
fn node_uses_the_coordinator_and_says_why() {
    let deployment = Deployment::start(WORKERS);
    let standby = deployment.citus.workers[0].standby().expect("a standby");
    let [worker, clone] =
        [deployment.port_of(0), standby.port()].map(|it| format!("'127.0.0.1', {it}"));
    let running = deployment.serve(&[]);

    for (change, problem, remedy) in [
        ("DROP FUNCTION kv_lease".to_owned(), "run `kvstore migrate`", None),
        (
            format!("SELECT stop_metadata_sync_to_node({worker})"),
            "lacks Citus's metadata",
            Some("SELECT start_metadata_sync_to_all_nodes()".to_owned()),
        ),
        (
            format!("SELECT citus_add_clone_node({clone}, {worker})"),
            "has a clone",
            Some(format!("SELECT citus_remove_clone_node({clone})")),
        ),
    ] {
        deployment.sql(&change);
        let new = deployment.serve(&[]);
        for node in [&running, &new] {
            await_problem(node, problem);
            let replies = RespClient::connect(node).query("SET key 1; INCR key; GET key");
            assert_eq!(replies, "+OK; :2; 2");
        }
        assert_eq!(deployment.lease_count(), 0);
        assert!(deployment.command(&["doctor"], 1).contains(problem));

        drop(remedy.map_or_else(|| deployment.command(&["migrate"], 0), |it| deployment.sql(&it)));
        eventually("both nodes use the workers", || deployment.lease_count() == 2);
        eventually("the node is healthy", || running.health("/status") == "healthy");
    }
}

#[test]
#[ignore = "needs Citus"]
fn stopped_worker_does_not_block_the_failover_of_another() {
    let deployment = Deployment::start(WORKERS);
    let key = &deployment.keys_on(0, 1)[0];
    let standby = deployment.citus.workers[0].synchronous_standby().expect("a standby");
    let running = deployment.serve(&[]);
    succeed(&mut RespClient::connect(&running), &format!("SET {key} kept"));

    deployment.citus.workers.iter().for_each(|worker| worker.kill().expect("a running worker"));
    sql(&standby, "SELECT pg_promote()");
    deployment.sql(&format!(
        "SELECT citus_update_node(nodeid, nodename, {}) FROM pg_dist_node WHERE nodeport = {}",
        standby.port(),
        deployment.port_of(0)
    ));

    for node in [&running, &deployment.serve(&[])] {
        let mut wire = RespClient::connect(node);
        eventually("the key is available", || wire.query(&format!("GET {key}")) == "kept");
        eventually("the key is writable", || wire.query(&format!("SET {key} kept")) == "+OK");
        await_problem(node, &format!(":{}", deployment.port_of(1)));
    }
}

#[test]
#[ignore = "needs Citus"]
fn node_starts_on_a_shard_with_a_single_hash() {
    let deployment = Deployment::start(WORKERS);
    deployment
        .sql("SELECT isolate_tenant_to_new_shard('kv', 'hot'::text, 'CASCADE', 'block_writes')");

    let node = deployment.serve(&[]);
    assert_eq!(RespClient::connect(&node).query("INCR hot; GET hot"), ":1; 1");
    deployment.command(&["migrate"], 0);
}

#[test]
#[ignore = "needs Citus"]
fn reads_continue_while_the_coordinator_hangs() {
    let deployment = Deployment::start(WORKERS);
    let coordinator = deployment.citus.coordinator.port();
    let proxy = Proxy::start(coordinator).expect("a proxy");
    let url =
        deployment.citus.url().replace(&format!(":{coordinator}"), &format!(":{}", proxy.port()));
    let node = deployment.serve_at(&url, &[]);
    let mut wire = RespClient::connect(&node);
    succeed(&mut wire, "SET kept 1");

    proxy.set_both(TrafficFlow::Hold);
    eventually("the coordinator ends the lease", || {
        assert_eq!(wire.query("GET kept"), "1");
        deployment.lease_count() == 0
    });
    assert_eq!(wire.query("GET kept"), "1");

    // The node cannot learn of this move, so only the guard keeps it from reading the old copy.
    deployment.move_shard_of("kept", "block_writes");
    succeed(&mut RespClient::connect(&deployment.serve(&[])), "SET kept 2");
    proxy.set_both(TrafficFlow::Latency(Duration::from_secs(1)));
    eventually("the read succeeds", || {
        let reply = wire.query("GET kept");
        assert_ne!(reply, "1");
        reply == "2"
    });
}
