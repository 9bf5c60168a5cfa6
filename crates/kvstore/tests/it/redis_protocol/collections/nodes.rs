//! Tests collections and busy keys that clients use through several nodes at once.

use std::thread;

use crate::{
    redis_protocol::{
        backends::reset_cluster,
        differential::{compare, generator::CommandMix},
    },
    support::{
        backend::TestDatabase,
        cluster_nodes::TestCluster,
        collections::{
            PAGED_LENGTH, add, assert_all_intact, create_all, element, flags, items, metric,
            succeed, with_workers,
        },
        resp_client::{RespClient, assert_starts_with, port},
        running::{ServerProcess, eventually},
    },
};

/// Runs each scenario on an empty cluster of three nodes. The leader is the first node in the
/// scenario's argument.
pub(crate) fn on_a_cluster(scenarios: &[fn(&[&ServerProcess])]) {
    on_a_cluster_with(&[], scenarios);
}

pub(super) fn on_a_cluster_with(arguments: &[&str], scenarios: &[fn(&[&ServerProcess])]) {
    let layout = TestCluster::new(3);
    let servers = layout.spawn_members(&[&flags("200"), arguments].concat());
    for scenario in scenarios {
        reset_cluster(&servers);
        eventually("a node reports that it leads", || servers.iter().any(ServerProcess::is_leader));
        let mut nodes = servers.each_ref();
        nodes.sort_by_cached_key(|node| metric(node, "kvstore_cluster_is_leader") == 0);
        scenario(&nodes);
    }
}

pub(crate) fn on_postgres(scenarios: &[fn(&[&ServerProcess])]) {
    let database = TestDatabase::create();
    let nodes = [(); 2].map(|()| database.start_node(&flags("200")));
    for scenario in scenarios {
        succeed(&mut RespClient::connect(nodes.first().expect("a node")), "FLUSHALL");
        scenario(&nodes.each_ref());
    }
}

#[test]
fn cluster_nodes_return_consistent_collections() {
    on_a_cluster(&[every_node_matches_redis, ranges_are_never_torn]);
}

#[test]
fn postgres_nodes_return_consistent_collections() {
    on_postgres(&[every_node_matches_redis, ranges_are_never_torn]);
}

#[test]
fn cluster_nodes_share_busy_keys() {
    on_a_cluster(&[
        scripts_with_undeclared_keys_never_fail,
        nodes_share_their_scripts,
        follower_keeps_the_state_of_its_connection,
        script_on_a_follower_continues_its_scan,
    ]);
}

fn every_node_matches_redis(nodes: &[&ServerProcess]) {
    let last = nodes.last().expect("a node");
    compare(port(last), "3", CommandMix::CheckedCollections, 30, 250);
    compare(port(last), "2", CommandMix::Families, 31, 600);
    create_all(&mut RespClient::connect(last), "all:");
    nodes.iter().for_each(|node| assert_all_intact(&mut RespClient::connect(node), "all:"));
}

/// One node rotates a list and a sorted set. Every consistent read returns a rotation of the
/// original order. A read that mixed pages from different states would repeat or omit an element.
fn ranges_are_never_torn(nodes: &[&ServerProcess]) {
    let mut writer = RespClient::connect(nodes.first().expect("a node"));
    let elements: Vec<_> = (0..PAGED_LENGTH).map(element).collect();
    let twice = [elements.join(" "), elements.join(" ")].join(" ");
    succeed(&mut writer, &add("list", "list", 0..PAGED_LENGTH));
    succeed(&mut writer, &add("zset", "zset", 0..PAGED_LENGTH));
    // After `READONLY`, a cluster node reads its own copy while it applies the leader's writes.
    let modes = nodes.iter().skip(1).flat_map(|node| [(node, "READWRITE"), (node, "READONLY")]);
    let readers = modes.map(|(node, mode)| {
        let (mut reader, twice) = (RespClient::connect(node), &twice);
        assert_eq!(reader.query(&format!("EXISTS list zset; {mode}")), ":2; +OK");
        move || {
            for command in ["LRANGE list 0 -1", "ZRANGE zset 0 -1"] {
                let reply = reader.query(command);
                let range = reply.trim_matches(['[', ']']);
                let is_rotation = twice.contains(range) && range.len() == twice.len() / 2;
                assert!(is_rotation || reply.starts_with("-TRYAGAIN"), "{command}: {reply}");
            }
        }
    });
    with_workers(readers, || {
        for element in elements.iter().cycle().take(3 * PAGED_LENGTH) {
            let commands =
                format!("LMOVE list list LEFT RIGHT; ZINCRBY zset {PAGED_LENGTH} {element}");
            assert_starts_with(&succeed(&mut writer, &commands), element);
        }
    });
}

/// Like the scripts of BullMQ, this script declares none of its keys.
fn scripts_with_undeclared_keys_never_fail(nodes: &[&ServerProcess]) {
    const CALLS: usize = 20;
    const SCRIPT: &[u8] = b"local id = redis.call('INCR', 'id') \
        redis.call('HSET', 'job:' .. id, 'state', 'waiting') \
        redis.call('ZADD', 'delayed', id, id) return redis.call('RPUSH', 'waiting', id) - id";
    let clients = 4 * nodes.len();
    thread::scope(|scope| {
        for mut wire in nodes.iter().cycle().take(clients).map(|node| RespClient::connect(node)) {
            scope.spawn(move || {
                for _ in 0..CALLS {
                    assert_eq!(wire.call(&[b"EVAL", SCRIPT, b"0"]).to_string(), ":0");
                }
            });
        }
    });
    let total = clients * CALLS;
    for node in nodes {
        assert_eq!(
            RespClient::connect(node).query("GET id; LLEN waiting; ZCARD delayed; DBSIZE"),
            format!("{total}; :{total}; :{total}; :{}", total + 3)
        );
    }
}

fn nodes_share_their_scripts(nodes: &[&ServerProcess]) {
    let [mut leader, mut follower] =
        [nodes.first(), nodes.last()].map(|node| RespClient::connect(node.expect("a node")));
    let script = "return(redis.call('INCR',KEYS[1]))";
    let sha = follower.query(&format!("SCRIPT LOAD {script}"));
    let run = format!("EVALSHA {sha} 1 n");
    assert_eq!(leader.query(&run), ":1");
    assert_eq!(follower.query(&format!("{run}; MULTI; {run}; EXEC")), ":2; +OK; +QUEUED; [:3]");
    assert_eq!(leader.query("SCRIPT FLUSH"), "+OK");
    assert_starts_with(&follower.query(&run), "-NOSCRIPT");
    // The leader executes an `EVAL` that is sent to a follower, but the follower must cache the
    // script too, so that `EVALSHA` then works there.
    assert_eq!(follower.query(&format!("EVAL {script} 1 n; {run}")), ":4; :5");
    assert_starts_with(&follower.query(&format!("EVALSHA {} 1 n", "0".repeat(40))), "-NOSCRIPT");
}

/// The leader runs these transactions, but the database, the protocol version, the watched keys and
/// the cursors belong to the follower's connection.
fn follower_keeps_the_state_of_its_connection(nodes: &[&ServerProcess]) {
    let [mut leader, mut follower] =
        [nodes.first(), nodes.last()].map(|node| RespClient::connect(node.expect("a node")));
    succeed(&mut follower, "HELLO 3; MULTI; SELECT 3; RPUSH list a; EXEC");
    assert_eq!(follower.query("ZINCRBY z 1.5 a; WATCH list"), ",1.5; +OK");
    assert_eq!(leader.query("SELECT 3; RPUSH list b; ZCARD z"), "+OK; :2; :1");
    assert_eq!(follower.query("MULTI; LPOP list; EXEC; LLEN list"), "+OK; +QUEUED; nil; :2");

    succeed(&mut follower, &add("zset", "large", 0..300));
    let (mut cursor, mut found) = ("0".to_owned(), 0);
    loop {
        let mut page = items(follower.call(&[b"ZSCAN", b"large", cursor.as_bytes()]));
        found += items(page.pop().expect("members")).len() / 2;
        cursor = page.pop().expect("a cursor").to_string();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(found, 300);
}

fn script_on_a_follower_continues_its_scan(nodes: &[&ServerProcess]) {
    let mut follower = RespClient::connect(nodes.last().expect("a node"));
    follower.fill((0..1_500).map(|number| format!("key:{number}")));
    let scan = "EVAL return(redis.call('SCAN',ARGV[1])[1]) 0";
    let cursor = succeed(&mut follower, &format!("{scan} 0"));
    assert_ne!(cursor, "0");
    assert_eq!(follower.query(&format!("{scan} {cursor}")), "0");
}
