//! Tests what a Redis connection in each state receives when its node stops, cannot serve, or crashes.

use std::net::TcpStream;

use rustix::process::Signal;

use crate::{
    cluster::status::wait_until_healthy,
    support::{
        cluster_nodes::{ALL, TestCluster},
        resp_client::{LISTEN, RespClient, port},
        running::eventually,
    },
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Stop,
    /// A stop with a grace period, which a node has once a load balancer has probed it.
    ProbedStop,
    Outage,
    Crash,
}

const WITHOUT_TIMEOUT: [&str; 10] = [
    "BLPOP q 0",
    "BRPOP q 0.0",
    "BLMOVE q other LEFT RIGHT 0",
    "BRPOPLPUSH q other 0",
    "BLMPOP 0 1 q LEFT",
    "BZPOPMIN z 0",
    "BZPOPMAX z 0",
    "BZMPOP 0 1 z MIN",
    "XREAD BLOCK 0 STREAMS s $",
    "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
];

/// A state consists of pipelines whose replies the client has read, and of the input that follows.
/// The connection must then receive the first words of these lines, in a stop and in an outage. It
/// receives nothing in a crash.
type State = (&'static [&'static str], String, [&'static str; 2]);

fn states() -> Vec<State> {
    let mut states: Vec<State> = vec![
        (&["PING"], String::new(), ["", ""]),
        (&["SET done 1"], String::new(), ["", ""]),
        (&["SUBSCRIBE news"], String::new(), ["", ""]),
        (&["WATCH k"], String::new(), ["", ""]),
        (&["MULTI", "INCR never"], String::new(), ["", ""]),
        (&["PING"], "*2\r\n$4\r\nINCR\r\n$5\r\nnev".into(), ["", ""]),
        (&[], "BLPOP q 900\r\n".into(), ["*-1", ""]),
        (&[], "XREAD BLOCK 900000 STREAMS s $\r\n".into(), ["*-1", ""]),
        (&["HELLO 3"], "BLPOP q 0\r\n".into(), ["", ""]),
        (&["HELLO 3"], "BLPOP q 900\r\n".into(), ["_", ""]),
    ];
    for command in WITHOUT_TIMEOUT {
        states.push((&[], format!("{command}\r\n"), ["", ""]));
        // A worker finishes a job, and then waits for the next one.
        states.push((&["SET done 1; SET done 2"], format!("{command}\r\n"), ["", ""]));
        // After a close, the client would resend the write.
        let pipeline = format!("SET done 1\r\n{command}\r\n");
        states.push((&[], pipeline, ["-TRYAGAIN", "-CLUSTERDOWN"]));
    }
    states
}

fn enter(harness: &TestCluster, node: usize, (answered, input, _): &State) -> RespClient {
    let mut client = harness.redis(node);
    answered.iter().for_each(|pipeline| drop(client.query(pipeline)));
    client.send(input.as_bytes()).expect("sent");
    if input.starts_with("SET") {
        assert_eq!(client.next(), "+OK");
    }
    client
}

#[test]
fn connection_in_any_state_gets_only_replies_that_its_client_expects() {
    let mut harness = TestCluster::with_redis_ports();
    let [leader, node, _] = harness.roles();
    assert_eq!(harness.redis(leader).query("XGROUP CREATE s g $ MKSTREAM"), "+OK");
    let states = states();
    let blocking = states.iter().filter(|(_, input, _)| input.ends_with('\n')).count();
    for event in [Event::Stop, Event::ProbedStop, Event::Outage, Event::Crash] {
        let mut clients = Vec::from_iter(states.iter().map(|state| enter(&harness, node, state)));
        let (mut first, redis_port) = (harness.redis(node), port(harness.server(node)));
        eventually("all are blocked", || {
            first.query("INFO clients").contains(&format!("blocked_clients:{blocking}\r"))
        });
        first.send(b"BLPOP q 0\r\n").expect("sent");
        if event == Event::ProbedStop {
            harness.server(node).http_get("/readyz");
        }
        match event {
            Event::Stop | Event::ProbedStop => harness.server(node).signal(Signal::TERM),
            Event::Outage => harness.isolate(node),
            Event::Crash => harness.kill(node),
        }

        assert_eq!(first.read_to_end(), "", "{event:?}");
        // A client that could reconnect would take that for the end of the restart.
        let is_listening = TcpStream::connect(("127.0.0.1", redis_port)).is_ok();
        assert_eq!(is_listening, event == Event::Outage, "{event:?}");
        for (client, (answered, input, [in_stop, in_outage])) in clients.drain(..).zip(&states) {
            let expected = match event {
                Event::Stop | Event::ProbedStop => in_stop,
                Event::Outage => in_outage,
                Event::Crash => "",
            };
            let replies = client.read_to_end();
            let words = Vec::from_iter(replies.lines().filter_map(|line| line.split(' ').next()));
            assert_eq!(words.join(" "), expected, "{event:?} after {answered:?} and {input:?}");
        }

        if matches!(event, Event::Stop | Event::ProbedStop) {
            assert!(harness.node_mut(node).server.take().expect("a running node").wait().success());
        }
        harness.kill(node);
        harness.heal_network();
        harness.start_with(node, &LISTEN);
        harness.put(node, "restarted");
        wait_until_healthy(harness.server(node));
    }
    assert_eq!(harness.redis(leader).query("EXISTS never nev"), ":0");
}

/// The node reads such a pipeline in several parts, and applies the first before it notices the stall.
#[test]
fn large_pipeline_gets_all_of_its_replies_from_a_follower_whose_disk_stalls() {
    const PUSHES: usize = 1_500;
    let harness = TestCluster::with_redis_ports();
    let [leader, follower, _] = harness.roles();
    let mut client = harness.redis(follower);
    harness.node(follower).faults.break_disk("stall");
    let push = format!("LPUSH jobs {}\r\n", "x".repeat(1_000));
    let pipeline = format!("{}PING\r\nMULTI\r\n{push}EXEC\r\n", push.repeat(PUSHES - 1));
    client.send(pipeline.as_bytes()).expect("sent");
    let replies = client.read_to_end();
    assert!(replies.contains("+PONG\r\n+OK\r\n+QUEUED\r\n-CLUSTERDOWN"), "{replies}");
    let replies = replies.replace("+PONG\r\n+OK\r\n+QUEUED\r\n", "");
    assert_eq!(replies.lines().count(), PUSHES, "{replies}");
    let accepted = replies.lines().filter(|reply| !reply.starts_with("-CLUSTERDOWN")).count();
    assert_eq!(harness.redis(leader).query("LLEN jobs"), format!(":{accepted}"), "{replies}");
}

#[test]
fn stopping_node_with_a_slow_disk_finishes_a_pipeline_that_it_has_received() {
    const PUSHES: usize = 2_000;
    let harness = TestCluster::stopped(Some(10_000))
        .start_cluster(&[LISTEN, ["--drain-ms", "50000"]].concat());
    let [_, follower, _] = harness.roles();
    ALL.into_iter().for_each(|node| harness.slow_syncs(node, 120));
    let mut client = harness.redis(follower);
    let push = format!("LPUSH jobs {}\r\n", "x".repeat(1_000));
    client.send(push.repeat(PUSHES).as_bytes()).expect("sent");
    assert_eq!(client.next(), ":1");
    harness.server(follower).signal(Signal::TERM);
    assert_eq!(client.read_to_end().lines().last(), Some(&*format!(":{PUSHES}")));
}
