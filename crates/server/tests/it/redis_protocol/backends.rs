//! The protocol at any node of a cluster, and over PostgreSQL.

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    thread,
};

use kvstore_testkit::Postgres;

use super::{
    differential::compare,
    durability::transfer,
    wire::{LISTEN, Reply, Wire, begins, port, words},
};
use crate::{
    cluster_nodes::Nodes,
    running::{Server, eventually, kvstore},
};

/// Each node counts one key, and transfers between two others. An increment never fails; a transaction that does applies nothing.
fn nodes_share_keys(servers: &[Server]) {
    let transfers: usize = thread::scope(|scope| {
        let clients = servers.iter().map(Wire::to).map(|mut wire| {
            scope.spawn(move || {
                let step = |step: &usize| {
                    begins(&wire.ask("INCR counter"), ":");
                    let reply = wire.pipeline(&transfer(*step, "from", "to")).expect("replies").pop().expect("one");
                    assert!(!matches!(&reply, Reply::Line('-', text) if !text.starts_with("TRYAGAIN")), "{reply}");
                    !matches!(reply, Reply::Line('-', _))
                };
                (0..30).filter(step).count()
            })
        });
        clients.collect::<Vec<_>>().into_iter().map(|client| client.join().expect("a client")).sum()
    });
    for server in servers {
        let mut wire = Wire::to(server);
        assert_eq!(wire.ask("GET counter; GET from; GET to"), format!("{}; -{transfers}; {transfers}", servers.len() * 30));
        assert_eq!(wire.ask("SET brief 1 PX 50; SET dated 1 PXAT 4102444800001; PEXPIRETIME dated"), "+OK; +OK; :4102444800001");
        eventually("the key expires", || wire.ask("GET brief") == "nil");
    }
}

/// A loaded machine makes a cluster elect, which refuses commands or leaves their outcome unknown. A part that fails is repeated, only
/// where there was an election meanwhile.
fn without_election(servers: &[Server], part: impl Fn()) {
    let terms = || -> Vec<String> {
        let term = |metrics: String| metrics.lines().find(|line| line.starts_with("kvstore_cluster_term ")).expect("the metric").to_owned();
        servers.iter().map(|server| term(server.http_get("/metrics"))).collect()
    };
    for tries in 1.. {
        for server in servers {
            eventually("the node writes", || Wire::to(server).ask("SET ready 1 PX 100001; FLUSHALL; GET ready") == "+OK; +OK; nil");
        }
        let before = terms();
        match catch_unwind(AssertUnwindSafe(&part)) {
            Ok(()) => return,
            Err(failure) if tries == 5 || terms() == before => resume_unwind(failure),
            Err(_) => {}
        }
    }
}

fn messages_reach_all_nodes(servers: &[Server]) {
    eventually("no subscriber is left", || servers.iter().all(|server| Wire::to(server).ask("PUBSUB NUMSUB news") == "[news :0]"));
    let mut subscribers: Vec<Wire> = servers.iter().map(Wire::to).collect();
    subscribers.iter_mut().for_each(|subscriber| assert_eq!(subscriber.ask("SUBSCRIBE news"), "[subscribe news :1]"));
    for (node, server) in servers.iter().enumerate() {
        assert_eq!(Wire::to(server).ask(&format!("PUBLISH news {node}")), ":1");
        subscribers.iter_mut().for_each(|subscriber| assert_eq!(subscriber.next(), format!("[message news {node}]")));
    }
}

#[test]
fn any_node_of_a_cluster_serves_and_says_when_there_is_no_leader() {
    let nodes = Nodes::new(3);
    let mut servers: Vec<Server> = (0..3).map(|node| nodes.start_with(node, &[0, 1, 2], &LISTEN)).collect();
    without_election(&servers, || nodes_share_keys(&servers));
    without_election(&servers, || messages_reach_all_nodes(&servers));
    for (server, seed) in servers.iter().zip(10..) {
        without_election(&servers, || compare(port(server), "2", seed, 500));
    }

    servers.truncate(1);
    let mut wire = Wire::to(servers.first().expect("one"));
    eventually("writes are refused", || wire.ask("SET k 1").starts_with("-CLUSTERDOWN"));
    assert_eq!(wire.ask("READONLY; GET absent; PING"), "+OK; nil; +PONG");
}

#[test]
fn nodes_over_postgresql_serve_all_but_messages() {
    let postgres = Postgres::shared().expect("a cluster");
    let url = postgres.database().expect("a database");
    let serve = || {
        Server::start_command(kvstore(
            &[&["serve", "--storage", "postgres", "--listen", ":0", "--database-url", &url], &LISTEN[..]].concat(),
        ))
    };
    let servers = [serve(), serve()];
    nodes_share_keys(&servers);
    let [first, _] = &servers;
    begins(&Wire::to(first).ask("PUBLISH news x"), "-ERR PUBLISH needs the embedded store");
    assert_eq!(Wire::to(first).pipeline(&[words("SUBSCRIBE news")]).expect("a reply").remove(0).to_string(), "[subscribe news :1]");
    super::differential::compare_without(port(first), "2", 20, 2_000, Some("PUBLISH"));
}
