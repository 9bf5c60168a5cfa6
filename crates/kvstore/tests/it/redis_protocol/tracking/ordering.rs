//! Invalidations arrive in the right order relative to replies.

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::caching_client::CachingClient;
use crate::support::{
    backend::{Backend, test_each_backend},
    cluster_nodes::TestCluster,
    collections::{metric, wait_for_blocked, with_workers},
    resp_client::{LISTEN, RespClient, start},
    running::ServerProcess,
};

test_each_backend!(
    own_write_is_invalidated_before_the_next_reply,
    no_invalidation_is_lost_in_a_race,
    read_after_a_write_stays_cached,
);

fn assert_own_writes_are_ordered(server: &ServerProcess) {
    let mut writer = RespClient::connect(server);
    for options in ["", "BCAST"] {
        let mut client = CachingClient::connect(server, options);
        for write in [
            "SET k 1",
            "SET other 1; INCR k",
            "MULTI; INCR k; EXEC",
            "EVAL return(redis.call('incr','k')) 0",
            "SET other 1; COPY other k REPLACE",
            "DEL k",
        ] {
            // The read is either in an earlier pipeline or in the same one.
            for (earlier, pipeline) in [("GET k", write), ("PING", &*format!("GET k; {write}"))] {
                writer.query("SET k 0");
                client.take_invalidated(&mut writer);
                client.query(earlier);
                client.invalidated.clear();

                let count = client.send(&format!("{pipeline}; PING")).expect("sent");
                let mut replies = 0;
                while replies < count {
                    replies += client.receive().expect("a message").iter().count();
                    // Only the invalidations after the write's reply count.
                    if replies < count - 1 {
                        client.invalidated.clear();
                    }
                }
                assert!(client.invalidated.contains(&"k".into()), "{options}: {pipeline}");
            }
        }
    }
}

fn own_write_is_invalidated_before_the_next_reply(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    assert_own_writes_are_ordered(&server);
}

#[test]
fn own_write_is_invalidated_before_the_next_reply_on_all_cluster_nodes() {
    let cluster = TestCluster::new(3).started(&LISTEN);
    let [leader, follower, _] = cluster.roles();
    assert_own_writes_are_ordered(cluster.server(leader));
    assert_own_writes_are_ordered(cluster.server(follower));
}

/// The change feed can report the write only after the read.
fn read_after_a_write_stays_cached(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut client = CachingClient::connect(&server, "");
    let mut writer = RespClient::connect(&server);

    for key in 0..20 {
        writer.query(&format!("SET k{key} 1"));
        client.query(&format!("GET k{key}"));
        assert_eq!(client.take_invalidated(&mut writer), [""; 0]);
    }
}

/// A client that is never told of a change after its read would wait forever.
fn no_invalidation_is_lost_in_a_race(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut client = CachingClient::connect(&server, "");
    let mut writer = RespClient::connect(&server);
    let mut random = StdRng::seed_from_u64(1);

    let reads = ["GET k", "MULTI; INCR n; GET k; EXEC", "EVAL return(redis.call('get','k')) 0"];
    for (round, read) in reads.into_iter().cycle().take(300).enumerate() {
        writer.send(format!("SET k <{round}>\r\n").as_bytes()).expect("sent");
        // These round trips vary the time between the write and the read.
        for _ in 0..random.random_range(0..20) {
            client.query("PING");
        }

        while !client.query(read).contains(&format!("<{round}>")) {
            client.invalidated.clear();
            client.wait_for("k");
        }
        assert_eq!(writer.next(), "+OK");
    }
}

/// The follower's script conflicts with the leader's writes, and is then forwarded.
#[test]
fn reads_of_forwarded_transactions_are_tracked_on_other_nodes() {
    let cluster = TestCluster::new(3).started(&LISTEN);
    let [leader, follower, _] = cluster.roles();
    let mut client = CachingClient::connect(cluster.server(follower), "");
    let mut writer = RespClient::connect(cluster.server(leader));

    let contenders = (0..3).map(|_| {
        let mut wire = RespClient::connect(cluster.server(leader));
        move || drop(wire.query("INCR busy"))
    });
    with_workers(contenders, || {
        for round in 0..40 {
            client.query(if round % 2 == 0 {
                "MULTI; INCR busy; GET k; EXEC"
            } else {
                "EVAL redis.call('incr',KEYS[1])return(redis.call('get','k')) 1 busy"
            });
            client.invalidated.clear();

            writer.query("INCR k");
            while client.invalidated.is_empty() {
                assert_eq!(client.receive().expect("an invalidation"), None);
            }
        }
    });
}

#[test]
fn blocked_connection_gets_its_invalidations() {
    let (server, _dir) = start(&[]);
    let mut writer = RespClient::connect(&server);
    let mut client = CachingClient::connect(&server, "");

    client.query("GET k");
    client.send("BLPOP jobs 0").expect("sent");
    wait_for_blocked(&mut writer, 1);
    writer.query("SET k 1");
    client.wait_for("k");

    writer.query("RPUSH jobs a");
    assert_eq!(client.wire.next(), "[jobs a]");
}

#[test]
fn writes_to_uncached_keys_still_share_a_commit() {
    let (server, _dir) = start(&[]);
    let mut client = CachingClient::connect(&server, "");
    client.query("GET cached");

    let commits = || metric(&server, "kvstore_committer_groups_total");
    let before = commits();
    let writes = Vec::from_iter((0..100).map(|key| format!("INCR n{key}; GET cached")));
    client.query(&writes.join("; "));
    assert!((1..=3).contains(&(commits() - before)), "{} commits", commits() - before);
}
