//! Tests that a stale map loses no write and returns no stale read while shards move, and while
//! workers crash or fail over.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use kvstore_testkit::{CitusCluster, TrafficDirection, TrafficFlow};

use super::{
    Deployment, WORKERS,
    counters::{Tally, under_load},
    options, sql,
};
use crate::support::{collections::succeed, resp_client::RespClient, running::eventually};

impl Deployment {
    /// Returns the shard of a key, and the index of its worker.
    fn locate(&self, key: &str) -> (String, usize) {
        let shard =
            self.sql(&format!("SELECT get_shard_id_for_distribution_column('kv', '{key}')"));
        let port = format!("SELECT nodeport FROM pg_dist_shard_placement WHERE shardid = {shard}");
        let worker = usize::from(self.sql(&port) == self.port_of(1).to_string());
        (shard, worker)
    }

    /// Moves the shard of a key to the other worker.
    fn move_shard_of(&self, key: &str, mode: &str) {
        let (shard, worker) = self.locate(key);
        let (from, to) = (self.port_of(worker), self.port_of(1 - worker));
        self.sql("CALL citus_cleanup_orphaned_resources()");
        self.sql(&format!(
            "SELECT citus_move_shard_placement({shard}, '127.0.0.1', {from}, '127.0.0.1', {to}, \
             '{mode}')"
        ));
    }

    fn keys(&self) -> Vec<String> {
        [self.keys_on(0, 4), self.keys_on(1, 4)].concat()
    }
}

/// Moves a shard three times, while its old worker commits each move later than the other servers.
fn move_with_delayed_commits(guard_body: Option<&str>) -> Tally {
    let deployment = Deployment::start_with_proxies(WORKERS);
    if let Some(body) = guard_body {
        deployment.sql(&format!(
            "CREATE OR REPLACE FUNCTION kv_enter(shard bigint) RETURNS boolean LANGUAGE plpgsql \
             AS $$ BEGIN {body} RETURN true; END $$"
        ));
    }

    let (nodes, keys) = ([(); 2].map(|()| deployment.serve(&[])), deployment.keys());
    under_load(&nodes, &keys, |tally| {
        for _ in 0..3 {
            let proxy = &deployment.citus.proxies[deployment.locate(&keys[0]).1];
            let delay = TrafficFlow::DelayText("COMMIT PREPARED", Duration::from_millis(2_500));
            proxy.set(TrafficDirection::ToServer, delay);
            deployment.move_shard_of(&keys[0], "block_writes");
            proxy.heal();
            tally.await_progress();
        }
    })
}

#[test]
#[ignore = "needs Citus"]
fn move_with_a_delayed_commit_loses_nothing() {
    let tally = move_with_delayed_commits(None);
    assert_eq!(tally.violations(), 0, "{tally:?}");
}

#[test]
#[ignore = "needs Citus"]
fn move_loses_writes_without_the_guard_or_its_lock() {
    const CHECK_WITHOUT_LOCK: &str = "PERFORM FROM pg_dist_placement JOIN pg_dist_local_group \
        USING (groupid) WHERE shardid = shard; \
        IF NOT FOUND THEN RAISE 'moved' USING ERRCODE = 'KV001'; END IF;";
    for guard_body in ["", CHECK_WITHOUT_LOCK] {
        let tally = move_with_delayed_commits(Some(guard_body));
        assert!(tally.violations() > 0, "{tally:?}");
    }
}

#[test]
#[ignore = "needs Citus"]
fn twenty_moves_and_ten_crashes_lose_nothing() {
    let citus = CitusCluster::start(2, &options(&[("wal_level", "logical")])).expect("a cluster");
    let deployment = Deployment::on(citus, WORKERS);
    let (nodes, keys) = ([(); 2].map(|()| deployment.serve(&[])), deployment.keys());

    let tally = under_load(&nodes, &keys, |tally| {
        for round in 0..10 {
            for (offset, mode) in ["block_writes", "force_logical"].into_iter().enumerate() {
                deployment.move_shard_of(&keys[(round * 2 + offset) % keys.len()], mode);
                tally.await_progress();
            }

            let worker = &deployment.citus.workers[round % 2];
            worker.kill().expect("a running worker");
            worker.restart().expect("a recovery");
            tally.await_progress();
        }
    });
    assert_eq!(tally.violations(), 0, "{tally:?}");
}

#[test]
#[ignore = "needs Citus"]
fn split_of_a_shard_loses_nothing() {
    let deployment = Deployment::start(WORKERS);
    let (nodes, keys) = ([(); 2].map(|()| deployment.serve(&[])), deployment.keys());

    let tally = under_load(&nodes, &keys, |_| {
        deployment.sql(&format!(
            "SELECT citus_split_shard_by_split_points(shardid, \
             ARRAY[(shardminvalue::int + 500000000)::text], \
             (SELECT array_agg(nodeid) FROM pg_dist_node WHERE groupid > 0), 'block_writes') \
             FROM pg_dist_shard WHERE shardid = {}",
            deployment.locate(&keys[0]).0
        ));
    });
    assert_eq!(tally.violations(), 0, "{tally:?}");
}

#[test]
#[ignore = "needs Citus"]
fn failover_to_a_synchronous_standby_loses_nothing() {
    let deployment = Deployment::start(WORKERS);
    let primary = &deployment.citus.workers[0];
    let standby = primary.synchronous_standby().expect("a standby");
    let (nodes, keys) = ([(); 2].map(|()| deployment.serve(&[])), deployment.keys());

    let tally = under_load(&nodes, &keys, |_| {
        primary.kill().expect("a running worker");
        sql(&standby, "SELECT pg_promote()");
        deployment.sql(&format!(
            "SELECT citus_update_node(nodeid, nodename, {}) FROM pg_dist_node WHERE nodeport = {}",
            standby.port(),
            primary.port()
        ));
    });
    assert_eq!(tally.violations(), 0, "{tally:?}");
    assert!(tally.errors.load(Relaxed) > 0, "the clients did not notice the failover");
}

#[test]
#[ignore = "needs Citus"]
fn reads_continue_while_the_coordinator_is_down() {
    let deployment = Deployment::start(WORKERS);
    let (nodes, keys) = ([(); 2].map(|()| deployment.serve(&[])), deployment.keys());
    let mut wire = RespClient::connect(&nodes[0]);
    succeed(&mut wire, "SET kept 1");

    let tally = under_load(&nodes, &keys, |tally| {
        deployment.citus.coordinator.kill().expect("a running coordinator");
        eventually("writes stop", || tally.errors.load(Relaxed) > 50);
        assert_eq!(wire.query("GET kept"), "1");
        assert!(wire.query("SET kept 2").starts_with("-TRYAGAIN"));
        assert_ne!(nodes[0].health("/status"), "healthy");
        deployment.citus.coordinator.restart().expect("a recovery");
    });
    assert_eq!(tally.violations(), 0, "{tally:?}");
    assert_eq!(wire.query("GET kept"), "1");
}
