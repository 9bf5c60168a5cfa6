//! Tests a cache whose nodes are killed, have a wrong clock, share it, or disagree about it.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use kvstore_testkit::Faults;
use tempfile::TempDir;

use super::{KIB, MIB, count, key, metric, set, write};
use crate::support::{
    backend::TestDatabase,
    cluster_nodes::{TestCluster, wait_for_leader},
    noise::noise,
    resp_client::{LISTEN, RespClient, port},
    running::{ServerProcess, eventually, kvstore},
};

const CACHE: [&str; 4] = ["--cache-prefix", "cache:", "--cache-max-mb", "2"];

/// Writes orders and cache entries in shared pipelines until `stop` is set or the connection fails.
/// Returns the acknowledged orders.
fn write_both(port: u16, first: usize, stop: &AtomicBool) -> Vec<usize> {
    let mut wire = RespClient::connect_to_port(port);
    let mut acknowledged = Vec::new();
    for number in (first..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let entry = set(&key("cache:", number), noise(number as u64, 64 * KIB));
        let order = set(&key("order:", number), number.to_string().into());
        let Ok(replies) = wire.pipeline(&[entry, order]) else { break };
        if replies.get(1).is_some_and(|reply| reply.to_string() == "+OK") {
            acknowledged.push(number);
        }
    }
    acknowledged
}

fn loses_no_order(nodes: usize) {
    let flags = [&LISTEN[..], &CACHE].concat();
    let mut cluster = TestCluster::with_failovers(nodes).started(&flags);
    let mut orders = Vec::new();

    for round in 0..3 {
        let leader = wait_for_leader(|node| node < nodes && cluster.is_leader(node));
        let port = port(cluster.server((leader + 1) % nodes));
        let stop = AtomicBool::new(false);
        thread::scope(|scope| {
            let writing = scope.spawn(|| write_both(port, round * 1_000_000, &stop));
            let evicted = |cluster: &TestCluster| -> usize {
                (0..nodes).map(|node| metric(cluster.server(node), "evicted_keys_total")).sum()
            };
            let before = evicted(&cluster);
            eventually("keys are evicted", || {
                evicted(&cluster) > before + 40 || writing.is_finished()
            });

            cluster.kill(leader);
            stop.store(true, Ordering::Relaxed);
            cluster.start_with(leader, &flags);
            orders.extend(writing.join().expect("the writer does not panic"));
        });
        cluster.put(leader, "ready");
    }

    assert!(orders.len() > 40);
    eventually("all orders exist, and the cache fits", || {
        let mut wire = RespClient::connect(cluster.server(0));
        let keys: Vec<_> = orders.iter().map(|number| key("order:", *number)).collect();
        let replies = wire.try_query(&format!("EXISTS {}; KEYS cache:*", keys.join(" ")));
        replies.is_ok_and(|replies| {
            let entries = replies.matches("cache:").count();
            replies.starts_with(&format!(":{}; ", orders.len()))
                && (MIB..=2 * MIB).contains(&(entries * 64 * KIB))
        })
    });
}

#[test]
fn killed_server_loses_no_durable_key() {
    loses_no_order(1);
}

#[test]
fn killed_leader_loses_no_durable_key() {
    loses_no_order(3);
}

#[test]
fn leader_decides_and_health_names_the_node_that_disagrees() {
    let flags = [&LISTEN[..], &CACHE].concat();
    let mut cluster = TestCluster::new(3).started(&flags);
    let [leader, follower, _] = cluster.roles();
    assert_eq!(cluster.server(leader).health("/status"), "healthy");

    let other_prefix = ["--cache-prefix", "order:", "--cache-max-mb", "1"];
    for (round, (settings, shown)) in
        [(&other_prefix[..], "--cache-prefix order:"), (&[], "no cache")].into_iter().enumerate()
    {
        cluster.stop(follower);
        cluster.start_with(follower, &[&LISTEN[..], settings].concat());
        cluster.put(follower, "ready");

        let id = cluster.server(follower).health("/cluster/id");
        let problem = format!("node {} has {shown}", id.as_str().unwrap());
        for node in 0..3 {
            eventually("health names the node", || {
                let server = cluster.server(node);
                server.health("/storage/problem").to_string().contains(&problem)
                    && server.health("/status") == "degraded"
            });
        }
        assert!(cluster.status(leader).contains(shown), "{}", cluster.status(leader));

        let mut wire = RespClient::connect(cluster.server(follower));
        let numbers = round * 96..(round + 1) * 96;
        write(&mut wire, "order:", numbers.clone(), 64 * KIB);
        write(&mut wire, "cache:", numbers.clone(), 64 * KIB);
        eventually("the cache fits", || count(&mut wire, "cache:", 0..192) <= 32);
        assert_eq!(count(&mut wire, "order:", numbers), 96);
    }

    cluster.stop(follower);
    cluster.start_with(follower, &flags);
    cluster.put(follower, "ready");
    eventually("the nodes agree", || cluster.server(leader).health("/status") == "healthy");
}

#[test]
fn keys_from_before_a_corrected_clock_are_evicted_first() {
    let dir = TempDir::new().unwrap();
    let faults = Faults::new(dir.path(), "all");
    let start = || {
        let mut command = kvstore(&["serve", "--listen", "127.0.0.1:0", "--data-dir"]);
        command
            .arg(dir.path().join("data"))
            .args(LISTEN)
            .args(CACHE)
            .envs(faults.environment().unwrap());
        ServerProcess::start_command(command)
    };

    let server = start();
    RespClient::connect(&server).query("SET started 1");
    server.stop();

    faults.shift_clock(86_400);
    let server = start();
    write(&mut RespClient::connect(&server), "cache:old:", 0..200, 8 * KIB);
    server.stop();

    faults.shift_clock(0);
    let server = start();
    let mut wire = RespClient::connect(&server);
    write(&mut wire, "cache:new:", 0..800, 8 * KIB);
    eventually("the old keys are gone", || count(&mut wire, "cache:old:", 0..200) == 0);
    assert_eq!(count(&mut wire, "cache:new:", 700..800), 100);
}

#[test]
fn nodes_on_postgres_share_the_space_above_the_limit() {
    const NODES: usize = 4;
    let database = TestDatabase::create();
    let flags = [&LISTEN[..], &["--cache-prefix", "cache:", "--cache-max-mb", "8"]].concat();
    let nodes = [(); NODES].map(|()| database.start_node(&flags));

    // A node counts the others right after it has announced itself.
    let announced =
        || database.sql("SELECT min(value) FROM kv_meta WHERE name LIKE 'cache_node:%'");
    for _ in 0..2 {
        let last = announced();
        eventually("all nodes announce themselves again", || {
            announced() != last || last.trim().is_empty()
        });
    }

    let mut largest = 0;
    thread::scope(|scope| {
        let writers = nodes.iter().zip(0..NODES).map(|(node, number)| {
            let prefix = format!("cache:{number}:");
            scope.spawn(move || write(&mut RespClient::connect(node), &prefix, 0..400, 32 * KIB))
        });
        let writers: Vec<_> = writers.collect();

        while !writers.iter().all(|writer| writer.is_finished()) {
            let rows: usize = database.sql("SELECT count(value) FROM kv").trim().parse().unwrap();
            largest = largest.max(rows * 32 * KIB);
        }
    });
    // Each node may also finish one pipeline that it has begun.
    assert!(largest <= 8 * MIB * 5 / 4 + MIB + NODES * 256 * KIB, "{largest} bytes");
}
