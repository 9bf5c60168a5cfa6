//! A command's reply does not depend on the other commands in its pipeline or in its commit.

use std::thread;

use crate::{
    redis_protocol::{
        collections::nodes::{on_a_cluster, on_postgres},
        differential::{compare, generator::CommandMix},
    },
    support::{
        collections::with_workers,
        resp_client::{RespClient, port, script, start},
        running::ServerProcess,
    },
};

#[test]
fn rate_limiter_is_exact_on_a_single_node() {
    rate_limiter_is_exact(&[&start(&[]).0]);
}

const SCENARIOS: &[fn(&[&ServerProcess])] = &[
    random_commands_ignore_other_clients,
    loaded_scripts_outlast_other_scripts,
    rate_limiter_is_exact,
];

#[test]
fn neighbors_are_invisible_on_cluster_nodes() {
    on_a_cluster(SCENARIOS);
}

#[test]
fn neighbors_are_invisible_on_postgres_nodes() {
    on_postgres(SCENARIOS);
}

fn rate_limiter_is_exact(nodes: &[&ServerProcess]) {
    const LIMITER: &str = "if redis.call('ZCARD', KEYS[1]) >= 100 then return 0 end \
        local now = table.concat(redis.call('TIME'), '.') \
        redis.call('ZADD', KEYS[1], 0, now) \
        assert(now == table.concat(redis.call('TIME'), '.')) \
        return 1";
    for (connections, depth) in [(32, 1), (1, 40), (8, 8)] {
        let pipeline = &vec![script(LIMITER, &[&format!("window:{depth}")]); depth];
        let admitted: usize = thread::scope(|scope| {
            let clients = nodes.iter().cycle().take(connections).map(|node| {
                let mut wire = RespClient::connect(node);
                let replies = (0..10).flat_map(move |_| wire.pipeline(pipeline).expect("replies"));
                scope.spawn(|| replies.filter(|reply| reply.to_string() != ":0").count())
            });
            Vec::from_iter(clients).into_iter().map(|client| client.join().expect("no panic")).sum()
        });
        assert_eq!(admitted, 100, "{connections} connections with pipelines of {depth}");
    }
}

fn loaded_scripts_outlast_other_scripts(nodes: &[&ServerProcess]) {
    let mut wire = RespClient::connect(nodes.last().expect("a node"));
    // The second script is already cached when it is loaded.
    wire.query("EVAL return(2) 0");
    let [first, second] = [1, 2].map(|number| wire.query(&format!("SCRIPT LOAD return({number})")));
    for (count, padding) in [(1_100, 0), (70, 250_000)] {
        for mut other in nodes.iter().map(|node| RespClient::connect(node)) {
            for number in 0..count {
                assert_eq!(
                    other.eval(&format!("return 0 --{number}{}", " ".repeat(padding))),
                    ":0"
                );
            }
        }
        assert_eq!(wire.query(&format!("EVALSHA {first} 0; EVALSHA {second} 0")), ":1; :2");
    }
}

#[test]
fn random_commands_ignore_other_clients_on_a_single_node() {
    random_commands_ignore_other_clients(&[&start(&[]).0]);
}

/// The other clients share locks and commits with the random commands, but leave no keys behind.
fn random_commands_ignore_other_clients(nodes: &[&ServerProcess]) {
    let node = nodes.last().expect("a node");
    let others = [
        "EVAL redis.call('RPUSH','other',1)return(redis.call('LPOP','other')) 3 a b other",
        "EVAL redis.call('SET','a',1)redis.call('DEL','b')error('undone') 2 a b",
        "MULTI; HSET another f 1; DEL another; PUBLISH other 1; EXEC",
    ];
    let others = others.map(|commands| {
        let mut wire = RespClient::connect(node);
        let alone = wire.query(commands);
        move || assert_eq!(wire.query(commands), alone)
    });
    with_workers(others, || {
        compare(port(node), "3", CommandMix::Everything, 40, 1_000);
    });
}
