//! A command's reply does not depend on the other commands in its pipeline or in its commit.

use std::thread;

use super::{
    collections::nodes::{on_a_cluster, on_postgres},
    wire::{RespClient, script, start},
};
use crate::support::running::ServerProcess;

#[test]
fn rate_limiter_is_exact_on_a_single_node() {
    rate_limiter_is_exact(&[&start(&[]).0]);
}

const SCENARIOS: &[fn(&[&ServerProcess])] =
    &[loaded_scripts_outlast_other_scripts, rate_limiter_is_exact];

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
