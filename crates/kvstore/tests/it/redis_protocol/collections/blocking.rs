//! Tests how blocked clients are woken, time out and leave.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use rustix::process::{Resource, getrlimit, setrlimit};

use crate::support::{
    backend::{Backend, TestDatabase, test_each_backend},
    collections::{add, block, http, succeed, wait_for_blocked},
    resp_client::{LISTEN, RespClient, assert_starts_with, encode, port, split_command, start},
    running::{ServerProcess, eventually, expect_exit},
};

test_each_backend!(clients_are_served_in_order_of_arrival, every_kind_of_write_wakes_a_client);

fn new_waiter(server: &ServerProcess, observer: &mut RespClient, commands: &str) -> RespClient {
    block(RespClient::connect(server), observer, commands)
}

/// Returns a client that stays blocked, so that the node keeps watching the change feed. A node
/// starts to watch when the first client blocks, and it then wakes the longest-waiting client on
/// every key. This function triggers that extra wake-up early, so that it cannot disturb the test.
fn keep_watching(server: &ServerProcess, observer: &mut RespClient) -> RespClient {
    let waiter = new_waiter(server, observer, "BLPOP never 0");
    let mut probe = new_waiter(server, observer, "BLPOP probe 0");
    succeed(observer, "RPUSH probe a");
    assert_eq!(probe.next(), "[probe a]");
    waiter
}

fn clients_are_served_in_order_of_arrival(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut wire = RespClient::connect(&server);
    let _watching = keep_watching(&server, &mut wire);
    let waiters = ["BLPOP jobs 0", "BRPOP other jobs 0", "BLPOP jobs jobs 0", "BRPOP jobs 0"]
        .map(|command| new_waiter(&server, &mut wire, command));
    // A client that wakes up and finds no element keeps its place among the blocked clients.
    succeed(&mut wire, "MULTI; RPUSH jobs gone; DEL jobs; EXEC");
    for (number, mut waiter) in waiters.into_iter().enumerate() {
        assert_eq!(wire.query(&format!("RPUSH jobs {number}")), ":1");
        assert_eq!(waiter.next(), format!("[jobs {number}]"));
    }
}

fn every_kind_of_write_wakes_a_client(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut wire = RespClient::connect(&server);
    for (command, write, reply) in [
        ("BLPOP q 0", "RPUSH new a; RENAME new q", "[q a]"),
        ("BLPOP q 0", "RPUSH new a; COPY new q; DEL new", "[q a]"),
        ("BLPOP q 0", "SELECT 1; RPUSH q a; MOVE q 0; SELECT 0", "[q a]"),
        ("BLPOP q 0", "RPUSH new a; LMOVE new q LEFT LEFT", "[q a]"),
        ("BLPOP q 0", "EVAL return(redis.call('RPUSH','q','a')) 0", "[q a]"),
        ("BLPOP q 0", "MULTI; RPUSH q b a; LPOP q; EXEC", "[q a]"),
        ("BLPOP q 0", "SELECT 1; RPUSH q other; SELECT 0; FLUSHALL; RPUSH q a", "[q a]"),
        ("BLMPOP 0 2 p q RIGHT COUNT 5", "RPUSH q a b", "[q [b a]]"),
        ("BZPOPMIN y z 0", "ZADD z 1.5 a", "[z a 1.5]"),
        ("BZPOPMAX z 0", "ZADD z 1 a 2 b", "[z b 2]"),
        ("XREAD BLOCK 0 STREAMS s t $ $", "XADD t 1 f a", "[[t [[1-0 [f a]]]]]"),
        ("XREAD BLOCK 0 STREAMS t $", "XADD t 2 f b", "[[t [[2-0 [f b]]]]]"),
        ("XREAD BLOCK 0 STREAMS t 3", "XADD t 3 f c; XADD t 4 f d", "[[t [[4-0 [f d]]]]]"),
    ] {
        let mut waiter = new_waiter(&server, &mut wire, command);
        succeed(&mut wire, write);
        assert_eq!(waiter.next(), reply, "{command} and {write}");
        wait_for_blocked(&mut wire, 0);
    }

    let mut waiter = new_waiter(&server, &mut wire, "BLPOP q 0");
    http(&server, "POST", "elements/q/", r#"{"type":"list","elements":["appended"]}"#);
    assert_eq!(waiter.next(), "[q appended]");
    wait_for_blocked(&mut wire, 0);
    let mut waiter = block(waiter, &mut wire, "BLPOP q 0");
    let (media_type, head) =
        ("application/vnd.kvstore.list+json", r#"{"length":1,"elements":["put"]}"#);
    expect_exit(&server.client(&["put", "q", head, "--content-type", media_type], b""), 0);
    assert_eq!(waiter.next(), "[q put]");
}

#[test]
fn one_write_wakes_as_many_clients_as_it_can_serve() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let mut waiters = [(); 4].map(|()| new_waiter(&server, &mut wire, "BLMOVE a b LEFT RIGHT 0"));
    let mut chained = new_waiter(&server, &mut wire, "BRPOPLPUSH b c 0");
    assert_eq!(wire.query("RPUSH a 1 2 3 4 5"), ":5");
    let received: BTreeSet<_> = waiters.iter_mut().map(RespClient::next).collect();
    assert_eq!(Vec::from_iter(&received), ["1", "2", "3", "4"]);
    assert!(received.contains(&chained.next()));
    assert_eq!(wire.query("LRANGE a 0 -1; LLEN b; LLEN c"), "[5]; :3; :1");
    wait_for_blocked(&mut wire, 0);

    let readers = [(); 3].map(|()| new_waiter(&server, &mut wire, "XREAD BLOCK 0 STREAMS t $"));
    succeed(&mut wire, "XADD t 1 f v");
    assert_eq!(readers.map(|mut reader| reader.next()), ["[[t [[1-0 [f v]]]]]"; 3]);
}

#[test]
fn client_that_cannot_take_an_element_leaves_it_to_the_next() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, "SET text 1");
    let [disconnected, mut failing, mut last] =
        ["BLPOP jobs 0", "BLMOVE jobs text LEFT LEFT 0", "BLPOP jobs 0"]
            .map(|command| new_waiter(&server, &mut wire, command));
    drop(disconnected);
    wait_for_blocked(&mut wire, 2);
    assert_eq!(wire.query("RPUSH jobs a"), ":1");
    assert_starts_with(&failing.next(), "-WRONGTYPE");
    assert_eq!(last.next(), "[jobs a]");
}

/// As in Redis, a value of another type neither wakes a client nor makes its command fail.
#[test]
fn client_stays_blocked_while_its_key_has_another_type() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let _watching = keep_watching(&server, &mut wire);
    let [mut list, mut sorted] =
        ["BLPOP k 0", "BZPOPMIN k 0"].map(|command| new_waiter(&server, &mut wire, command));
    assert_eq!(wire.query("ZADD k 1 a"), ":1");
    assert_eq!(sorted.next(), "[k a 1]");
    assert_eq!(wire.query("RPUSH k b"), ":1");
    assert_eq!(list.next(), "[k b]");
}

#[test]
fn timeout_ends_the_wait_and_takes_no_later_element() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    for command in ["BLPOP q 0.1", "BLMOVE q r LEFT LEFT 0.1", "XREAD BLOCK 100 STREAMS t $"] {
        let started = Instant::now();
        assert_eq!(wire.query(command), "nil");
        assert!(started.elapsed() >= Duration::from_millis(100), "{command} returned early");
    }
    assert_eq!(wire.query("BLPOP q 0.0001"), "nil", "a tiny timeout must not be rounded to 0");
    wait_for_blocked(&mut wire, 0);
    assert_eq!(wire.query("RPUSH q a; BLPOP other 0.01; LLEN q"), ":1; nil; :1");
}

#[test]
fn pipelined_commands_wait_behind_a_blocked_command() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let mut waiter = new_waiter(&server, &mut wire, "INCR before; BLPOP q 0; INCR after");
    assert_eq!(waiter.next(), ":1", "earlier replies must be sent before the wait");
    waiter.send(b"INCR after\r\nBLPOP q 0\r\nLLEN q\r\n").expect("sent");
    assert_eq!(wire.query("MGET before after; RPUSH q a b c"), "[1 nil]; :3");
    assert_eq!([(); 5].map(|()| waiter.next()), ["[q a]", ":1", ":2", "[q b]", ":1"]);
}

#[test]
fn disconnect_is_noticed_behind_pipelined_commands() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let mut waiter = new_waiter(&server, &mut wire, "BLPOP q 0; BLPOP q 0");
    waiter.send(&b"PING\r\n".repeat(20_000)).expect("sent");
    drop(waiter);
    wait_for_blocked(&mut wire, 0);
    assert_eq!(wire.query("RPUSH q a; BLPOP other 0.01; LLEN q"), ":1; nil; :1");
}

#[test]
fn shutdown_sends_a_timeout_reply_only_to_commands_with_a_timeout() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let waiters =
        ["BLPOP q 0", "XREAD BLOCK 0 STREAMS t $", "BLPOP q 900", "XREAD BLOCK 900000 STREAMS t $"]
            .map(|command| new_waiter(&server, &mut wire, command));
    server.stop();
    assert_eq!(waiters.map(RespClient::read_to_end), ["", "", "*-1\r\n", "*-1\r\n"]);
}

#[test]
fn blocked_client_is_not_evicted_as_idle() {
    let (server, _dir) = start(&["--max-connections", "2"]);
    let (waiter, mut idle) = (RespClient::connect(&server), RespClient::connect(&server));
    let mut waiter = block(waiter, &mut idle, "BLPOP q 0");
    let mut newcomer = None;
    eventually("a new connection is accepted", || {
        let replies =
            newcomer.insert(RespClient::connect(&server)).pipeline(&[split_command("PING")]);
        replies.is_ok_and(|replies| replies[0].to_string() == "+PONG")
    });
    assert_eq!(idle.read_to_end(), "");
    assert_eq!(newcomer.expect("a client").query("RPUSH q a"), ":1");
    assert_eq!(waiter.next(), "[q a]");
}

#[test]
fn another_postgres_node_wakes_a_client_with_and_without_the_feed() {
    let database = TestDatabase::create();
    database.turn_changes("off");
    let nodes = [database.start_node(&LISTEN), database.start_node(&LISTEN)];
    let [mut observer, mut producer] = nodes.each_ref().map(RespClient::connect);
    for state in ["off", "on", "on", "off"] {
        let mut waiter = new_waiter(&nodes[0], &mut observer, "BLPOP q 0");
        database.turn_changes(state);
        assert_eq!(producer.query("RPUSH q a"), ":1");
        assert_eq!(waiter.next(), "[q a]", "with the feed {state}");
        wait_for_blocked(&mut observer, 0);
    }
}

#[test]
#[ignore = "is slow on a loaded machine; run it with `make test-redis`"]
fn ten_thousand_blocked_clients_each_get_one_element() {
    const CLIENTS: usize = 10_000;
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).expect("the open file limit should be raised");
    let (server, _dir) = start(&["--max-connections", "11000", "--memory-mb", "1024"]);
    let (port, command) = (port(&server), encode(&[split_command("BLPOP jobs 0")]));
    let (mut wire, mut waiters) = (RespClient::connect_to_port(port), Vec::new());
    while waiters.len() < CLIENTS {
        for _ in 0..500 {
            let mut waiter = RespClient::connect_to_port(port);
            waiter.send(&command).expect("sent");
            waiters.push(waiter);
        }
        wait_for_blocked(&mut wire, waiters.len());
    }
    assert_eq!(wire.query("RPUSH other a; BLPOP other 0; INCR n"), ":1; [other a]; :1");
    succeed(&mut wire, &add("list", "jobs", 0..CLIENTS));
    // Other clients must not be rejected while the blocked ones are being served.
    eventually("the list is empty", || succeed(&mut wire, "LLEN jobs") == ":0");
    let received: BTreeSet<_> = waiters.iter_mut().map(RespClient::next).collect();
    assert_eq!(received.iter().filter(|reply| reply.starts_with("[jobs ")).count(), CLIENTS);
    // Let the server close first, so that the client ports are freed immediately.
    server.stop();
}

#[test]
fn clients_that_are_woken_together_get_elements_in_arrival_order() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    for _ in 0..10 {
        let waiters =
            [(); 5].map(|()| block(RespClient::connect(&server), &mut wire, "BLPOP other q 0"));
        assert_eq!(wire.query("RPUSH q a b c d e"), ":5");
        assert_eq!(waiters.map(|mut waiter| waiter.next()).concat(), "[q a][q b][q c][q d][q e]");
    }
}
