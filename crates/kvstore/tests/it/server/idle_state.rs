//! Tests that the state of idle Redis connections leaves enough memory for other clients.

use crate::support::{
    collections::{http, metric, succeed},
    resp_client::{RespClient, encode, split_command, start},
    running::{ServerProcess, eventually},
};

const SMALL_BUDGET: [&str; 2] = ["--memory-mb", "64"];

fn names(connection: usize, count: usize) -> String {
    (0..count).map(|number| format!(" {connection}:{number}")).collect()
}

/// Sends commands on new connections until one is refused. `holds` returns whether they succeeded.
fn fill(
    server: &ServerProcess,
    mut holds: impl FnMut(&mut RespClient, usize) -> bool,
) -> Vec<RespClient> {
    let mut holders = Vec::new();
    loop {
        let mut wire = RespClient::connect(server);
        if !holds(&mut wire, holders.len()) {
            return holders;
        }
        holders.push(wire);
        assert!(holders.len() < 900, "the server should refuse a command");
    }
}

fn subscribe(wire: &mut RespClient, command: &str, names: &str) -> bool {
    let reply = wire.query(&format!("{command}{names}"));
    if reply.starts_with('-') {
        assert!(reply.contains("memory_full") && reply.contains("for subscriptions"), "{reply}");
        return false;
    }
    names.split(' ').skip(2).for_each(|_| drop(wire.next()));
    true
}

fn assert_requests_work(server: &ServerProcess, value_bytes: usize) {
    let mut wire = RespClient::connect(server);
    let value = "v".repeat(value_bytes);
    succeed(&mut wire, &format!("SET key {value}"));
    assert!(wire.query("GET key") == value);
    succeed(&mut wire, "MULTI; INCR counter; DEL key; EXEC");

    http(server, "PUT", "kv/key/", &format!(r#"{{"value": "{value}"}}"#));
    http(server, "GET", "kv/", "");
}

#[test]
fn only_subscriptions_fail_when_their_memory_is_full() {
    for command in ["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"] {
        let (server, _dir) = start(&SMALL_BUDGET);
        let mut listener = RespClient::connect(&server);
        assert!(subscribe(&mut listener, "SUBSCRIBE", " news"));

        let holders = [1_000, 30, 1].map(|count| {
            fill(&server, |wire, number| subscribe(wire, command, &names(number, count)))
        });
        assert!(holders[0].len() >= 36, "{command}: the budget should hold 36,000 subscriptions");

        assert_requests_work(&server, 2_000_000);
        assert!(subscribe(&mut listener, "SUBSCRIBE", " news"), "this needs no further memory");
        succeed(&mut RespClient::connect(&server), "WATCH key; PUBLISH news hello");
        assert_eq!(listener.next(), "[message news hello]");

        drop(holders);
        eventually("the memory is free", || subscribe(&mut listener, command, &names(0, 100)));
    }
}

#[test]
fn open_transactions_and_watches_leave_memory_for_requests() {
    let queued = |count: usize| format!("MULTI; SET key {}", "v".repeat(count * 150));
    let watched = |count| format!("WATCH{}", names(0, count));
    for commands in [[2_000, 100, 1].map(queued), [2_000, 100, 1].map(watched)] {
        let (server, _dir) = start(&SMALL_BUDGET);
        let _holders = commands.map(|commands| {
            fill(&server, |wire, _| {
                wire.try_query(&commands).is_ok_and(|it| !it.contains("memory_full"))
            })
        });
        assert_requests_work(&server, 3_000_000);
    }
}

#[test]
fn blocked_commands_leave_memory_for_replies() {
    let (server, _dir) = start(&SMALL_BUDGET);
    let mut observer = RespClient::connect(&server);
    let _holders = fill(&server, |wire, number| {
        let command = split_command(&format!("BLPOP{} 0", names(number, 200)));
        wire.send(&encode(&[command])).expect("an open connection");

        let blocked = format!("blocked_clients:{}\r", number + 1);
        eventually(&blocked, || {
            wire.has_reply() || observer.query("INFO clients").contains(&blocked)
        });
        !wire.has_reply()
    });

    assert_requests_work(&server, 3_000_000);
    succeed(&mut observer, &format!("RPUSH list{}; LRANGE list 0 -1", names(0, 5_000)));
}

fn block_before_a_write(server: &ServerProcess, value_bytes: usize) -> RespClient {
    let mut wire = RespClient::connect(server);
    let write = format!("SET behind {}", "v".repeat(value_bytes));
    let pipeline = encode(&[split_command("BLPOP jobs 0"), split_command(&write)]);
    wire.send(&pipeline).expect("an open connection");
    wire
}

fn wait_for_blocked_clients(observer: &mut RespClient, count: usize) {
    let blocked = format!("blocked_clients:{count}\r");
    eventually(&blocked, || observer.query("INFO clients").contains(&blocked));
}

#[test]
fn input_behind_a_blocked_command_uses_no_memory_for_requests() {
    let (server, _dir) = start(&SMALL_BUDGET);
    let mut observer = RespClient::connect(&server);
    let workers = [20_000, 60_000, 1_000_000].map(|bytes| block_before_a_write(&server, bytes));
    wait_for_blocked_clients(&mut observer, workers.len());
    eventually("no request holds memory", || metric(&server, "kvstore_in_flight_bytes") == 0);

    succeed(&mut observer, "RPUSH jobs job job job");
    for mut worker in workers {
        assert_eq!([worker.next(), worker.next()], ["[jobs job]", "+OK"]);
    }
}

#[test]
fn blocked_client_takes_no_job_after_it_has_left() {
    let (server, _dir) = start(&[]);
    let mut observer = RespClient::connect(&server);
    for value_bytes in [1, 60_000, 1_000_000, 8_000_000] {
        let worker = block_before_a_write(&server, value_bytes);
        wait_for_blocked_clients(&mut observer, 1);
        drop(worker);
        wait_for_blocked_clients(&mut observer, 0);

        succeed(&mut observer, "RPUSH jobs job");
        assert_eq!(observer.query("LPOP jobs"), "job");
    }
}

#[test]
fn unread_messages_use_no_memory_for_requests() {
    let (server, _dir) = start(&SMALL_BUDGET);
    let mut paused = RespClient::connect(&server);
    assert!(subscribe(&mut paused, "SUBSCRIBE", " news"));
    let mut publisher = RespClient::connect(&server);
    let message = "m".repeat(100_000);
    for _ in 0..58 {
        succeed(&mut publisher, &format!("PUBLISH news {message}"));
    }

    eventually("no request holds memory", || metric(&server, "kvstore_in_flight_bytes") == 0);
    for _ in 0..58 {
        assert!(paused.next() == format!("[message news {message}]"));
    }
}
