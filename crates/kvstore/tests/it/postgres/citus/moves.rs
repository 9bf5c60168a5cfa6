//! Tests that a stale map loses no write and returns no stale read while shards move, and while
//! workers crash or fail over.

use std::{sync::atomic::Ordering::Relaxed, thread, time::Duration};

use kvstore_testkit::{CitusCluster, TrafficDirection, TrafficFlow};
use rustix::process::Signal;

use super::{
    Deployment, WORKERS,
    counters::{Tally, under_load},
    options, sql,
};
use crate::support::{
    collections::succeed,
    resp_client::{RespClient, encode, split_command},
    running::eventually,
};

impl Deployment {
    /// Returns the shard of a key, and the index of its worker.
    pub(super) fn locate(&self, key: &str) -> (String, usize) {
        let shard =
            self.sql(&format!("SELECT get_shard_id_for_distribution_column('kv', '{key}')"));
        let port = format!("SELECT nodeport FROM pg_dist_shard_placement WHERE shardid = {shard}");
        let worker = usize::from(self.sql(&port) == self.port_of(1).to_string());
        (shard, worker)
    }

    /// Moves the shard of a key to the other worker.
    pub(super) fn move_shard_of(&self, key: &str, mode: &str) {
        let (shard, worker) = self.locate(key);
        let (from, to) = (self.port_of(worker), self.port_of(1 - worker));
        self.sql("CALL citus_cleanup_orphaned_resources()");
        self.sql(&format!(
            "SELECT citus_move_shard_placement({shard}, '127.0.0.1', {from}, '127.0.0.1', {to}, \
             '{mode}')"
        ));
    }
}

const SPLIT_FIRST_SHARD: &str = "SELECT citus_split_shard_by_split_points(shardid, \
    ARRAY['-2000000000'], (SELECT array_agg(nodeid) FROM pg_dist_node WHERE groupid > 0), \
    'block_writes') FROM pg_dist_shard \
    WHERE logicalrelid = 'kv'::regclass AND shardminvalue = '-2147483648'";
const GUARD: &str = "kv_enter(shard bigint)";
const LEASE: &str = "kv_lease(shards bigint[])";

/// Moves a shard three times, while its old worker commits each move later than the other servers.
fn move_with_delayed_commits(replaced: &[(&str, &str)]) -> Tally {
    let deployment = Deployment::start_with_proxies(WORKERS);
    for (signature, body) in replaced {
        deployment.sql(&format!(
            "CREATE OR REPLACE FUNCTION {signature} RETURNS boolean LANGUAGE plpgsql \
             AS $$ BEGIN {body} RETURN true; END $$"
        ));
    }

    let (nodes, keys) = ([(); 2].map(|()| deployment.serve(&[])), deployment.keys());
    under_load(nodes.each_ref(), &keys, |tally| {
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
    for replaced in [&[][..], &[(GUARD, "")]] {
        let tally = move_with_delayed_commits(replaced);
        assert_eq!(tally.violations(), 0, "{replaced:?}: {tally:?}");
    }
}

#[test]
#[ignore = "needs Citus"]
fn move_loses_writes_without_the_locks_of_the_lease_and_the_guard() {
    const CHECK_WITHOUT_LOCK: &str = "PERFORM FROM pg_dist_placement JOIN pg_dist_local_group \
        USING (groupid) WHERE shardid = shard; \
        IF NOT FOUND THEN RAISE 'moved' USING ERRCODE = 'KV001'; END IF;";
    for guard_body in ["", CHECK_WITHOUT_LOCK] {
        let tally = move_with_delayed_commits(&[(LEASE, ""), (GUARD, guard_body)]);
        assert!(tally.violations() > 0, "{tally:?}");
    }
}

#[test]
#[ignore = "needs Citus"]
fn twenty_moves_and_ten_crashes_lose_nothing() {
    let citus = CitusCluster::start(2, &options(&[("wal_level", "logical")])).expect("a cluster");
    let deployment = Deployment::on(citus, WORKERS);
    let (nodes, keys) = ([(); 2].map(|()| deployment.serve(&[])), deployment.keys());

    let tally = under_load(nodes.each_ref(), &keys, |tally| {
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
fn move_after_a_split_of_another_shard_waits_for_a_late_commit() {
    let deployment = Deployment::start_with_proxies(WORKERS);
    let node = deployment.serve(&[]);
    let key = deployment.sql(
        "SELECT 'k' || n FROM generate_series(1, 99) AS n WHERE hashtext('k' || n) > 0 LIMIT 1",
    );
    let (mut writer, mut reader) = (RespClient::connect(&node), RespClient::connect(&node));
    succeed(&mut writer, &format!("SET {key} 1 EX 9000"));

    let worker = deployment.locate(&key).1;
    let proxy = &deployment.citus.proxies[worker];
    proxy.set(TrafficDirection::ToServer, TrafficFlow::DelayText("COMMIT", Duration::from_secs(4)));
    writer.send(&encode(&[split_command(&format!("INCR {key}"))])).expect("an open connection");
    let open = "SELECT count(*) FROM pg_stat_activity WHERE backend_xid IS NOT NULL \
        AND application_name = 'kvstore' AND state = 'idle in transaction'";
    eventually("the commit is late", || sql(&deployment.citus.workers[worker], open) == "1");
    proxy.heal();

    deployment.sql(SPLIT_FIRST_SHARD);
    deployment.move_shard_of(&key, "block_writes");
    assert_eq!([writer.next(), reader.query(&format!("GET {key}"))], [":2", "2"]);
}

#[test]
#[ignore = "needs Citus"]
fn node_that_missed_a_move_and_its_reversal_causes_no_stale_read() {
    let deployment = Deployment::start_with_proxies(WORKERS);
    let [paused, other] = [(); 2].map(|()| deployment.serve(&[]));
    let key = &deployment.keys_on(0, 1)[0];
    let (mut writer, mut reader) = (RespClient::connect(&paused), RespClient::connect(&other));
    succeed(&mut writer, &format!("INCRBY {key} 0"));

    paused.signal(Signal::STOP);
    deployment.move_shard_of(key, "block_writes");
    let listed = || other.http_get(&format!("/kv-store/v1/kv/?start={key}&limit=1"));
    assert!(listed().contains(r#""value":"#));

    let delay = TrafficFlow::DelayText("COMMIT PREPARED", Duration::from_secs(5));
    deployment.citus.proxies[1].set(TrafficDirection::ToServer, delay);
    thread::scope(|scope| {
        scope.spawn(|| deployment.move_shard_of(key, "block_writes"));
        eventually("the coordinator has committed", || deployment.locate(key).1 == 0);
        paused.signal(Signal::CONT);

        eventually("the write succeeds", || writer.query(&format!("INCR {key}")) == ":1");
        assert!(listed().contains(r#""value":1"#));
        assert_eq!(reader.query(&format!("GET {key}")), "1");
    });
}

#[test]
#[ignore = "needs Citus"]
fn failover_to_a_synchronous_standby_loses_nothing() {
    let deployment = Deployment::start(WORKERS);
    let primary = &deployment.citus.workers[0];
    let standby = primary.synchronous_standby().expect("a standby");
    let (nodes, keys) = ([(); 2].map(|()| deployment.serve(&[])), deployment.keys());

    let tally = under_load(nodes.each_ref(), &keys, |_| {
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

    let tally = under_load(nodes.each_ref(), &keys, |tally| {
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
