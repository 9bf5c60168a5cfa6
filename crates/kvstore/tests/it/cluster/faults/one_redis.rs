//! Tests that the nodes of a cluster answer as one Redis.

use crate::{
    cluster::status::wait_until_healthy,
    support::{
        cluster_nodes::{ALL, TestCluster},
        resp_client::{LISTEN, assert_starts_with},
        running::eventually,
    },
};

#[test]
fn subscribers_and_clients_of_all_nodes_are_counted() {
    let mut harness = TestCluster::with_redis_ports();
    // The latency lets a count overtake an announcement, unless the confirmation waits for it.
    harness.set_round_trip(40);
    let mut clients = ALL.map(|node| harness.redis(node));
    let mut subscribers = ALL.map(|node| harness.redis(node));
    for (node, subscriber) in subscribers.iter_mut().enumerate() {
        subscriber.query("CLIENT SETNAME worker; SUBSCRIBE a; SSUBSCRIBE s; PSUBSCRIBE p*");
        assert_eq!(clients[(node + 1) % 3].query("PUBSUB NUMSUB a"), format!("[a :{}]", node + 1));
    }
    for client in &mut clients {
        assert_eq!(
            client.query("PUBSUB SHARDNUMSUB s; PUBSUB NUMPAT; PUBSUB CHANNELS"),
            "[s :3]; :1; [a]"
        );
        assert_eq!(client.query("CLIENT LIST TYPE pubsub").matches("name=worker").count(), 3);
        let id = client.query("CLIENT ID").replace(':', "");
        assert_eq!(client.query(&format!("CLIENT LIST ID {id}")).lines().count(), 1);
    }
    subscribers[0].query("UNSUBSCRIBE a");
    for client in &mut clients {
        assert_eq!(client.query("PUBLISH a m; PUBLISH pq m; SPUBLISH s m"), ":2; :3; :3");
        assert_eq!(client.query("SPUBLISH a m; SPUBLISH pq m; PUBLISH s m"), ":0; :0; :0");
    }
    harness.kill(1);
    eventually("the lost node is not counted", || clients[0].query("PUBSUB NUMSUB a") == "[a :1]");
    harness.start_with(1, &LISTEN);
    eventually("the node has the counts", || harness.redis(1).query("PUBSUB NUMSUB a") == "[a :1]");
}

#[test]
fn script_outlives_the_node_that_loaded_it_until_any_node_flushes_it() {
    let mut harness = TestCluster::with_redis_ports();
    let sha = harness.redis(0).query("SCRIPT LOAD return(redis.call('INCR',KEYS[1]))");
    let run = format!("EVALSHA {sha} 1 n");
    harness.kill(0);
    assert_eq!(harness.redis(1).query(&run), ":1");
    harness.start_with(0, &LISTEN);
    wait_until_healthy(harness.server(0));
    assert_eq!(harness.redis(0).query(&format!("MULTI; {run}; EXEC")), "+OK; +QUEUED; [:2]");
    assert_eq!(
        harness.redis(2).query(&format!("SCRIPT EXISTS {sha} 0; SCRIPT FLUSH")),
        "[:1 :0]; +OK"
    );
    ALL.into_iter()
        .for_each(|node| assert_starts_with(&harness.redis(node).query(&run), "-NOSCRIPT"));
}
