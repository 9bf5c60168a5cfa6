//! Tests which commands work below the free-space floor. A floor above the size of the disk
//! simulates a full disk.

use crate::support::{
    backend::Backend,
    cluster_nodes::TestCluster,
    collections::{
        DELETED_PARTS, PAGED_LENGTH, assert_all_intact, create_all, flags, metric, succeed,
    },
    resp_client::{RespClient, assert_starts_with},
    running::eventually,
};

const FULL: [&str; 2] = ["--free-space-floor-mb", "1000000000"];

#[test]
fn producers_are_rejected_and_consumers_continue() {
    let (server, storage) = Backend::Embedded.start(&flags("10"));
    create_all(&mut RespClient::connect(&server), "");
    server.stop();
    let server = storage.start_at("127.0.0.1:0", &[flags("10"), FULL.to_vec()].concat());
    let mut wire = RespClient::connect(&server);
    let large = "x".repeat(20_000);
    for command in [
        "RPUSH list a",
        "RPUSH new a",
        "SADD set a",
        "ZADD zset 1 a",
        "XADD stream * a b",
        "XADD app:events * a b",
        "RPUSH app:logs a",
        "HSET hash a b",
        "SET new a",
        "SET new a EX 60",
        "SET new a NX",
        "COPY list new",
        &format!("EVAL redis.call('LPOP','list')redis.call('SET','new',ARGV[1]) 0 {large}"),
    ] {
        let reply = wire.query(command);
        assert!(reply.starts_with("-OOM"), "{command:.60}: {reply}");
    }
    assert_all_intact(&mut wire, "");
    for command in [
        "LPOP list",
        "BLPOP list 0",
        "BLMOVE list active LEFT LEFT 0",
        "SET lock owner NX EX 30",
        "EXPIRE lock 60",
        "EVAL redis.call('SET','check',1,'NX','EX',30)redis.call('SADD','stalled',1) 0",
        "PUBLISH events done",
        "LTRIM list 0 9",
        "SPOP set",
        "BZPOPMIN zset 0",
        "ZREMRANGEBYRANK zset 0 8",
        "XTRIM stream MAXLEN 5",
        "EXPIRE hash 100",
    ] {
        let reply = wire.query(command);
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
    let lengths = "LLEN list; LLEN active; SCARD set; ZCARD zset; XLEN stream";
    assert_eq!(wire.query(lengths), ":10; :1; :29; :20; :5");
    assert_eq!(wire.query("FLUSHDB; DBSIZE"), "+OK; :0");
    eventually("the parts are deleted", || {
        metric(&server, DELETED_PARTS) > 2 * PAGED_LENGTH as u64
            && metric(&server, "kvstore_collector_backlog") == 0
    });
}

#[test]
fn every_node_of_a_full_cluster_accepts_pops() {
    let layout = TestCluster::new(3);
    let servers = layout.spawn_members(&flags("200"));
    let mut wire = RespClient::connect(&servers[0]);
    eventually("collections are enabled", || wire.query("SADD probe a").starts_with(':'));
    succeed(&mut wire, "RPUSH list 0 1 2 3");
    drop(servers);
    let full = [flags("200"), FULL.to_vec()].concat();
    let servers = layout.spawn_members(&full);
    for (node, server) in servers.iter().enumerate() {
        let mut wire = RespClient::connect(server);
        eventually("there is a leader", || wire.query("LLEN list").starts_with(':'));
        assert_starts_with(&wire.query("RPUSH list a"), "-OOM");
        assert_eq!(wire.query("LPOP list"), node.to_string());
    }
}
