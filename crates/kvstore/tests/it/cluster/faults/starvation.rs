//! Tests writes that a follower must compute itself, on a key that the leader's clients keep busy.

use crate::support::{
    cluster_nodes::{ALL, TestCluster},
    collections::{http, succeed, with_workers},
    resp_client::LISTEN,
};

const SCAN_SCRIPT: &str =
    "return(redis.call('HINCRBY',redis.call('SCAN',0,'MATCH','hot')[2][1],'n',1))";
const KEYS_SCRIPT: &str = "return(redis.call('HINCRBY',redis.call('KEYS','hot')[1],'n',1))";

#[test]
fn follower_serves_every_write_that_the_leader_would_serve() {
    let harness = TestCluster::stopped(Some(10_000)).start_cluster(&LISTEN);
    let [leader, follower, _] = harness.roles();
    let fields = String::from_iter((0..400).map(|field| format!(" f{field} {}", "x".repeat(100))));
    succeed(&mut harness.redis(leader), &format!("HSET hot{fields}"));
    ALL.into_iter().for_each(|node| harness.slow_syncs(node, 10));
    let writers = (0..16).map(|_| harness.redis(leader));
    with_workers(
        writers.map(|mut wire| move || drop(succeed(&mut wire, "HINCRBY hot busy 1"))),
        || {
            let (node, mut wire) = (harness.server(follower), harness.redis(follower));
            for round in 0..3 {
                http(node, "PATCH", "kv/hot/", &format!(r#"{{"merge": {{"f2": "{round}"}}}}"#));
                let item = format!(r#"{{"key": "hot", "merge": {{"f3": "{round}"}}}}"#);
                http(node, "POST", "kv/batch/", &format!(r#"{{"items": [{item}]}}"#));
                for script in [SCAN_SCRIPT, KEYS_SCRIPT] {
                    succeed(&mut wire, &format!("EVAL {script} 0"));
                }
                succeed(&mut wire, "MULTI; DBSIZE; HINCRBY hot n 1; EXEC");
            }
        },
    );
    assert_eq!(harness.redis(follower).query("HMGET hot f2 f3 n"), "[2 2 9]");
}
