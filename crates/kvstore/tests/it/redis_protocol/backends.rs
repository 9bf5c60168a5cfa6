//! Tests the Redis protocol on every node of a cluster and on PostgreSQL.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use kvstore_testkit::{PostgresOptions, PostgresServer};

use super::{
    differential::{compare, generator::CommandMix},
    transactions::durability::transfer,
};
use crate::support::{
    cluster_nodes::TestCluster,
    resp_client::{LISTEN, RespClient, WireReply, assert_starts_with, port},
    running::{ServerProcess, eventually, kvstore},
};

/// Every node increments a shared counter and transfers amounts between two other keys. An
/// increment must never fail, and a transaction that fails must apply nothing.
fn nodes_share_keys(servers: &[ServerProcess]) {
    let transfers: usize = thread::scope(|scope| {
        let clients = servers.iter().map(RespClient::connect).map(|mut wire| {
            scope.spawn(move || {
                let step = |step: &usize| {
                    assert_starts_with(&wire.query("INCR counter"), ":");
                    let reply = wire
                        .pipeline(&transfer(*step, "from", "to"))
                        .expect("replies")
                        .pop()
                        .expect("one");
                    assert!(
                        !matches!(&reply, WireReply::Line('-', text) if !text.starts_with("TRYAGAIN")),
                        "{reply}"
                    );
                    !matches!(reply, WireReply::Line('-', _))
                };
                (0..30).filter(step).count()
            })
        });
        clients.collect::<Vec<_>>().into_iter().map(|client| client.join().expect("a client")).sum()
    });
    for server in servers {
        let mut wire = RespClient::connect(server);
        assert_eq!(
            wire.query("GET counter; GET from; GET to"),
            format!("{}; -{transfers}; {transfers}", servers.len() * 30)
        );
        assert_eq!(
            wire.query("SET brief 1 PX 50; SET dated 1 PXAT 4102444800001; PEXPIRETIME dated"),
            "+OK; +OK; :4102444800001"
        );
        eventually("the key expires", || wire.query("GET brief") == "nil");
    }
}

/// Waits until every node accepts writes, and deletes all keys.
pub(super) fn reset_cluster(servers: &[ServerProcess]) {
    for server in servers {
        eventually("the node accepts writes", || {
            RespClient::connect(server)
                .try_query("SET ready 1 PX 100001; RPUSH list 1; FLUSHALL; GET ready")
                .is_ok_and(|replies| replies == "+OK; :1; +OK; nil")
        });
    }
}

/// Each node runs a typical rate limiter, pipelined with a write to a key that no other client
/// uses. Other clients keep incrementing the same counter until all limiters have finished.
fn pipelined_commands_do_not_conflict(servers: &[ServerProcess]) {
    const ROUNDS: usize = 10;
    let limiter = |(number, mut wire): (usize, RespClient)| {
        for _ in 0..ROUNDS {
            let replies = wire.query(&format!("SET own:{number} 1; INCR hits; EXPIRE hits 600"));
            assert!(replies.starts_with("+OK; :") && replies.ends_with("; :1"), "{replies}");
        }
    };
    let is_running = AtomicBool::new(true);
    let competitor = |mut wire: RespClient| {
        (0..)
            .take_while(|_| is_running.load(Ordering::Relaxed))
            .inspect(|_: &usize| assert_starts_with(&wire.query("INCR hits"), ":"))
            .count()
    };
    let increments: usize = thread::scope(|scope| {
        let competitors: Vec<_> = servers
            .iter()
            .cycle()
            .take(12)
            .map(RespClient::connect)
            .map(|wire| scope.spawn(|| competitor(wire)))
            .collect();
        let limiters: Vec<_> = servers
            .iter()
            .map(RespClient::connect)
            .enumerate()
            .map(|client| scope.spawn(move || limiter(client)))
            .collect();
        let failures = limiters.into_iter().filter_map(|limiter| limiter.join().err()).count();
        is_running.store(false, Ordering::Relaxed);
        assert_eq!(failures, 0);
        competitors.into_iter().map(|competitor| competitor.join().expect("a client")).sum()
    });
    servers.iter().for_each(|server| {
        assert_eq!(
            RespClient::connect(server).query("GET hits"),
            (increments + servers.len() * ROUNDS).to_string()
        )
    });
}

/// Two keys always add up to 0. One node updates both keys while the other nodes read them in
/// transactions.
fn read_only_transactions_see_one_snapshot(servers: &[ServerProcess]) {
    let (mut writer, readers) =
        (RespClient::connect(servers.first().expect("a node")), servers.iter().skip(1));
    assert_eq!(writer.query("MSET plus 0 minus 0"), "+OK");
    let sum = "EVAL_RO return(redis.call('GET','plus')+redis.call('GET','minus'))";
    thread::scope(|scope| {
        let writing = scope.spawn(|| {
            (1..100).for_each(|number| {
                drop(writer.query(&format!("MSET plus {number} minus -{number}")))
            })
        });
        let mut readers: Vec<RespClient> = readers.map(RespClient::connect).collect();
        while !writing.is_finished() {
            readers.iter_mut().for_each(|reader| {
                assert_eq!(reader.query(&format!("{sum} 2 plus minus; {sum} 0")), ":0; :0")
            });
        }
    });
}

/// `counted` is the number of subscribers that `PUBLISH` reports.
fn messages_reach_all_nodes(servers: &[ServerProcess], counted: usize) {
    eventually("no subscriber is left", || {
        servers.iter().all(|server| RespClient::connect(server).query("PUBLISH news early") == ":0")
    });
    let mut subscribers: Vec<RespClient> = servers.iter().map(RespClient::connect).collect();
    subscribers.iter_mut().for_each(|subscriber| {
        assert_eq!(subscriber.query("SUBSCRIBE news"), "[subscribe news :1]")
    });
    for (node, server) in servers.iter().enumerate() {
        assert_eq!(
            RespClient::connect(server).query(&format!("PUBLISH news {node}")),
            format!(":{counted}")
        );
        subscribers
            .iter_mut()
            .for_each(|subscriber| assert_eq!(subscriber.next(), format!("[message news {node}]")));
    }
}

#[test]
fn every_cluster_node_serves_commands() {
    let nodes = TestCluster::new(3);
    let servers = nodes.spawn_members(&LISTEN);
    reset_cluster(&servers);
    nodes_share_keys(&servers);
    messages_reach_all_nodes(&servers, 3);
    for (server, seed) in servers.iter().zip(10..) {
        reset_cluster(&servers);
        compare(port(server), "2", CommandMix::Everything, seed, 500);
    }
}

#[test]
fn every_cluster_node_needs_a_quorum_for_writes() {
    let nodes = TestCluster::new(3);
    let mut servers: Vec<ServerProcess> =
        (0..3).map(|node| nodes.spawn(node, &[0, 1, 2], &LISTEN)).collect();
    reset_cluster(&servers);
    servers.truncate(1);
    let mut wire = RespClient::connect(servers.first().expect("one"));
    // A node without a quorum keeps only the connections in this mode.
    assert_eq!(wire.query("READONLY"), "+OK");
    eventually("writes are rejected", || wire.query("SET k 1").starts_with("-CLUSTERDOWN"));
    assert_eq!(wire.query("GET absent; PING"), "nil; +PONG");
    assert_starts_with(
        &wire.query("GET absent; MULTI; GET absent; EXEC"),
        "nil; +OK; +QUEUED; -CLUSTERDOWN",
    );
}

#[test]
fn cluster_pipelines_and_read_only_transactions_survive_contention() {
    let nodes = TestCluster::new(3);
    let servers = nodes.spawn_members(&LISTEN);
    reset_cluster(&servers);
    pipelined_commands_do_not_conflict(&servers);
    read_only_transactions_see_one_snapshot(&servers);
}

pub(super) fn serve_postgres(url: &str) -> ServerProcess {
    ServerProcess::start_command(kvstore(
        &[
            &["serve", "--storage", "postgres", "--listen", ":0", "--database-url", url],
            &LISTEN[..],
        ]
        .concat(),
    ))
}

#[test]
fn a_read_only_database_serves_transactions_that_only_read() {
    let postgres = PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts");
    let server = serve_postgres(&postgres.url("postgres"));
    let mut wire = RespClient::connect(&server);
    assert_eq!(wire.query("MSET a 1 b 2"), "+OK");
    postgres
        .sql("postgres", "ALTER SYSTEM SET default_transaction_read_only = on")
        .expect("a setting");
    postgres.sql("postgres", "SELECT pg_reload_conf()").expect("a result");
    server.wait_for("the database is read-only");
    assert_starts_with(&wire.query("SET a 3"), "-READONLY");
    assert_eq!(wire.query("MULTI; GET a; GET b; EXEC"), "+OK; +QUEUED; +QUEUED; [1 2]");
    assert_eq!(wire.query("EVAL_RO return(redis.call('MGET','a','b','c')) 1 a"), "[1 2 nil]");
}

#[test]
fn every_postgres_node_serves_commands() {
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let url = postgres.create_database().expect("a database");
    let servers = [serve_postgres(&url), serve_postgres(&url)];
    nodes_share_keys(&servers);
    pipelined_commands_do_not_conflict(&servers);
    read_only_transactions_see_one_snapshot(&servers);
    messages_reach_all_nodes(&servers, 1);
    compare(port(&servers[0]), "2", CommandMix::Everything, 20, 2_000);
}
