//! Tests what Redis clients see during an election, and on a node that cannot serve.

use kvstore_testkit::TrafficFlow;

use crate::support::{
    cluster_nodes::{ALL, TestCluster, wait_for_leader},
    resp_client::{LISTEN, RespClient, assert_starts_with, start},
    running::{eventually, text},
};

fn send(harness: &TestCluster, node: usize, command: &str) -> RespClient {
    let mut client = harness.redis(node);
    client.send(format!("{command}\r\n").as_bytes()).expect("sent");
    client
}

#[test]
fn isolated_leader_releases_its_clients_while_the_others_only_pause() {
    let harness = TestCluster::with_redis_ports();
    let [leader, follower, _] = harness.roles();
    let [mut idle, mut subscriber, mut reader] = ALL.map(|_| harness.redis(leader));
    assert_eq!(idle.query("PING"), "+PONG");
    assert_eq!(subscriber.query("SUBSCRIBE news"), "[subscribe news :1]");
    assert_eq!(reader.query("READONLY"), "+OK");
    assert_eq!(harness.redis(follower).query("INCR n"), ":1");
    let [patient, impatient] =
        ["BRPOP jobs 0", "BRPOP jobs 3"].map(|pop| send(&harness, leader, pop));
    // After a close, these clients would resend their applied writes.
    let pipelines = ["BRPOP jobs 0", "BRPOP jobs 3", "XREAD BLOCK 0 STREAMS s $"]
        .map(|pop| send(&harness, leader, &format!("SET applied 1\r\n{pop}")));
    eventually("all are blocked", || reader.query("INFO clients").contains("blocked_clients:5"));

    harness.isolate(leader);
    let (writer, late) =
        (send(&harness, leader, "SET lost 1"), send(&harness, leader, "BRPOP jobs 0.1"));
    assert_eq!(harness.redis(follower).query("INCR n; RPUSH jobs a"), ":2; :1");
    let reply = writer.read_to_end();
    assert!(reply.starts_with("-UNKNOWN") && reply.contains("(no_majority)"), "{reply}");
    for client in [idle, subscriber, patient, impatient, late] {
        assert_eq!(client.read_to_end(), "");
    }
    for client in pipelines {
        assert_starts_with(&client.read_to_end(), "+OK\r\n-CLUSTERDOWN");
    }
    assert_eq!(reader.query("GET first"), "v");
    assert_eq!(harness.redis(leader).query("READONLY; GET first"), "+OK; v");
    assert_starts_with(&reader.query("SET k v"), "-CLUSTERDOWN");
    assert!(!harness.status(leader).contains("\tleader"), "{}", harness.status(leader));

    harness.heal_network();
    eventually("the node serves again", || {
        harness.redis(leader).try_query("GET n; LLEN jobs").is_ok_and(|replies| replies == "2; :1")
    });
}

/// Each pipeline ends with `PING`, which must not run after the command that failed.
#[test]
fn node_that_cannot_serve_closes_connections_instead_of_rejecting_commands() {
    const PIPELINES: [(&str, &str); 11] = [
        ("GET first", ""),
        ("SET k v", ""),
        ("INCR n", ""),
        ("LLEN jobs", ""),
        ("BRPOP jobs 0", ""),
        ("KEYS *", ""),
        ("WATCH k", ""),
        ("PUBLISH news a", ""),
        ("EVAL \"return redis.call('INCR', KEYS[1])\" 1 n", ""),
        ("PING\r\nGET first\r\nINCR n", "+PONG\r\n"),
        ("MULTI\r\nINCR n\r\nEXEC", "+OK\r\n+QUEUED\r\n"),
    ];
    let harness = TestCluster::with_redis_ports();
    let [leader, follower, _] = harness.roles();
    let assert_closed = || {
        let clients =
            PIPELINES.map(|(commands, _)| send(&harness, follower, &format!("{commands}\r\nPING")));
        for (client, (commands, replies)) in clients.into_iter().zip(PIPELINES) {
            assert_eq!(client.read_to_end(), replies, "{commands}");
        }
        assert_eq!(harness.request(follower, "GET", "first"), 503);
    };
    harness.isolate(follower);
    eventually("the node is not ready", || {
        harness.server(follower).http_get("/readyz").starts_with("HTTP/1.1 503")
    });
    assert_closed();
    // An earlier batch of a flush could have been applied.
    assert_starts_with(&send(&harness, follower, "FLUSHALL").read_to_end(), "-CLUSTERDOWN");

    harness.heal_network();
    harness.run_until_success(leader, &["cluster", "remove", &harness.url(follower)]);
    eventually("the node knows that it was removed", || {
        harness.health(follower).contains("removed")
    });
    assert_closed();
    assert_eq!(harness.redis(leader).query("MGET first k n"), "[v nil nil]");
}

/// After a close, the client would resend the whole pipeline.
#[test]
fn read_gets_its_error_if_a_write_in_its_pipeline_may_have_been_applied() {
    for (pipeline, expected) in [
        ("GET first\r\nINCR n", ["-CLUSTERDOWN", "-UNKNOWN"]),
        ("INCR n\r\nKEYS *", ["-UNKNOWN", "-CLUSTERDOWN"]),
    ] {
        let harness = TestCluster::with_redis_ports();
        let [leader, first, second] = harness.roles();
        harness.node(first).faults.break_disk("stall");
        harness.node(second).faults.break_disk("stall");
        let logged = || harness.metric(leader, "kvstore_engine_wal_bytes_total");
        let before = logged();
        let client = send(&harness, leader, pipeline);
        eventually("the write has been proposed", || logged() > before);
        harness.isolate(leader);
        let replies = client.read_to_end();
        let codes = Vec::from_iter(replies.lines().filter_map(|line| line.split(' ').next()));
        assert_eq!(codes, expected, "{replies}");
    }
}

#[test]
fn node_that_cannot_check_tokens_closes_their_connections() {
    const ROOT: &str = "first-secret";
    let layout = TestCluster::with_failovers(3);
    let flags = [&LISTEN[..], &["--token", ROOT]].concat();
    let mut nodes = Vec::from(layout.spawn_members(&flags));
    let mut token = String::new();
    eventually("a token", || {
        let create = ["token", "create", "app", "--rights", "read,write", "--token", ROOT];
        token = text(&nodes[0].client(&create, b"").stdout);
        !token.is_empty()
    });
    let auth = format!("AUTH {}", token.trim());
    let [mut blocked, mut busy] = [(); 2].map(|()| RespClient::connect(&nodes[0]));
    assert_eq!([blocked.query(&auth), busy.query(&auth)], ["+OK", "+OK"]);
    blocked.send(b"BRPOP jobs 0\r\n").expect("sent");
    nodes.truncate(1);
    while let Ok(reply) = busy.try_query("GET k") {
        assert_eq!(reply, "nil");
    }
    assert_eq!(blocked.read_to_end(), "");
    eventually("a new connection is closed", || {
        let reply = RespClient::connect(&nodes[0]).try_query(&auth);
        reply.inspect(|reply| assert_eq!(reply, "+OK")).is_err()
    });
}

#[test]
fn stopping_node_behind_a_load_balancer_closes_connections_together_with_a_reply() {
    let assert_closed = |client: RespClient| {
        let socket = client.into_socket();
        socket.set_nonblocking(true).expect("an open socket");
        assert_eq!(
            socket.peek(&mut [0]).ok(),
            Some(0),
            "the close must arrive with the last reply"
        );
    };
    let (server, _dir) = start(&["--drain-ms", "20000"]);
    let [mut blocked, mut worker, mut watching] = [(); 3].map(|()| RespClient::connect(&server));
    assert_starts_with(&server.http_get("/readyz"), "HTTP/1.1 200");
    server.signal(rustix::process::Signal::TERM);
    assert_eq!(blocked.query("INCR n; BRPOP jobs 900"), ":1; nil");
    assert_closed(blocked);

    assert_eq!(watching.query("WATCH k"), "+OK");
    assert_eq!(watching.query("MULTI; RPUSH jobs a"), "+OK; +QUEUED");
    assert_eq!(watching.query("EXEC"), "[:1]");
    assert_closed(watching);
    assert_eq!(worker.query("BRPOP jobs 0"), "[jobs a]");
    assert_closed(worker);
}

#[test]
fn no_job_is_popped_for_a_client_that_left_during_an_election() {
    let mut harness = TestCluster::with_redis_ports();
    let [leader, follower, _] = harness.roles();
    let mut client = harness.redis(follower);
    assert_eq!(client.query("RPUSH jobs a b c d"), ":4");
    harness.kill(leader);
    (0..3).for_each(|_| drop(send(&harness, follower, "BRPOP jobs 0.1")));
    assert_eq!(client.query("BLPOP jobs 0.1"), "[jobs a]");
    eventually("the others have ended", || {
        client.query("INFO clients").contains("connected_clients:1\r")
    });
    assert_eq!(client.query("LLEN jobs"), ":3");
}

#[test]
fn writes_survive_the_loss_of_the_connection_to_a_healthy_leader() {
    use kvstore_testkit::TrafficDirection::{ToClient, ToServer};
    let harness = TestCluster::with_redis_ports();
    let [leader, follower, _] = harness.roles();
    for (direction, key) in [(ToClient, "reply"), (ToServer, "request")] {
        harness.node(leader).proxy.heal();
        eventually("the follower dials the leader", || {
            !harness.status(leader).contains("cannot connect")
        });
        assert_eq!(harness.redis(follower).query(&format!("RPUSH {key} a b c")), ":3");
        harness.node(leader).proxy.set(direction, TrafficFlow::Hold);
        let mut pop = send(&harness, follower, &format!("LPOP {key}"));
        assert_eq!(harness.request(follower, "PUT", &format!("http-{key}")), 201);
        assert_eq!(pop.next(), "a");
        harness.node(leader).proxy.heal();
        assert_eq!(harness.redis(leader).query(&format!("LRANGE {key} 0 -1")), "[b c]");
    }
}

#[test]
fn tokens_stay_valid_during_a_long_election() {
    const ROOT: &str = "first-secret";
    let layout = TestCluster::with_failovers(3);
    let flags = [&LISTEN[..], &["--election-timeout-ms", "5000", "--token", ROOT]].concat();
    let nodes = layout.spawn_members(&flags);
    let run = |node: usize, line: &str| {
        let arguments: Vec<_> = line.split(' ').chain(["--token", ROOT]).collect();
        text(&nodes[node].client(&arguments, b"").stdout)
    };
    let leader = wait_for_leader(|node| {
        let status = run(node, "cluster status");
        status.lines().any(|line| line.contains(&layout.address(node)) && line.contains("\tleader"))
    });
    let follower = (leader + 1) % 3;
    eventually("all nodes vote", || {
        run(follower, "cluster status").matches("\tfollower").count() == 2
    });
    let token = run(follower, "token create app --rights read,write");
    let mut client = RespClient::connect(&nodes[follower]);
    assert_eq!(client.query(&format!("AUTH {}; INCR n", token.trim())), "+OK; :1");
    nodes[leader].signal(rustix::process::Signal::STOP);
    let mut late = RespClient::connect(&nodes[follower]);
    client.send(b"INCR n\r\n").expect("sent");
    #[expect(clippy::disallowed_methods, reason = "the election must outlast the token cache")]
    std::thread::sleep(std::time::Duration::from_millis(4_200));
    assert_eq!(late.query(&format!("AUTH {}", token.trim())), "+OK");
    assert_eq!([client.next(), client.query("GET n")], [":2", "2"]);
}

#[test]
fn empty_node_reports_a_token_as_unknown_only_after_it_has_joined() {
    let layout = TestCluster::with_failovers(3);
    let flags = [&LISTEN[..], &["--token", "first-secret"]].concat();
    let node = layout.spawn(0, &ALL, &flags);
    let authenticate = || RespClient::connect(&node).try_query("AUTH kvt_0");
    let reply = authenticate().expect("replies");
    assert!(reply.contains("tokens cannot be read"), "{reply}");
    let _others = [1, 2].map(|node| layout.spawn(node, &ALL, &flags));
    eventually("the token is rejected", || {
        authenticate().is_ok_and(|reply| reply.starts_with("-WRONGPASS"))
    });
}

#[test]
fn leader_that_stops_last_exits_cleanly_despite_an_uncommitted_write() {
    let mut harness = TestCluster::with_redis_ports();
    let [leader, first, second] = harness.roles();
    harness.stop(first);
    harness.kill(second);
    assert_eq!(harness.request(leader, "PUT", "uncommitted"), 504);
    harness.stop(leader);
    ALL.into_iter().for_each(|node| harness.start(node));
    eventually("the data is back", || harness.has_key(leader, "first"));
}
