//! A limit applies to each command, whatever shares its pipeline or its commit.

use crate::support::{
    backend::{Backend, test_each_backend},
    collections::{succeed, with_workers},
    resp_client::{LISTEN, RespClient, WireReply, split_command, start},
    running::ServerProcess,
};

test_each_backend!(write_after_many_large_reads_does_not_load_them_all);

/// Returns the length and the start of each reply.
fn outline(wire: &mut RespClient, commands: &str) -> Vec<String> {
    fn of(reply: &WireReply) -> String {
        match reply {
            WireReply::Bulk(bytes) => format!("{} bytes {:?}", bytes.len(), bytes.first()),
            WireReply::List(_, items) => {
                format!("{} items {:?}", items.len(), items.first().map(of))
            }
            WireReply::Line(..) => reply.to_string(),
        }
    }
    let commands: Vec<_> = commands.split("; ").map(split_command).collect();
    wire.pipeline(&commands).expect("replies").iter().map(of).collect()
}

/// Runs each pair of idempotent commands, which are just below and just above a limit: separately, between
/// other commands, and next to other clients.
fn check(server: &ServerProcess, pairs: &[[String; 2]]) {
    let mut wire = RespClient::connect(server);
    succeed(&mut wire, &format!("RPUSH paged{}; SETRANGE medium 2999999 x", " e".repeat(200)));
    let small = ["LLEN paged", "SET small 1", "PUBLISH c 1", "MULTI; GET none; EXEC"];
    for [below, above] in pairs {
        for (command, fails) in [(below, false), (above, true)] {
            let alone = outline(&mut wire, command);
            assert_eq!(alone.concat().contains("-ERR"), fails, "{command:.80}: {alone:?}");
            for neighbor in small.into_iter().chain(["STRLEN medium", "SETBIT medium 0 0", below]) {
                let other = outline(&mut wire, neighbor);
                let together = outline(&mut wire, &format!("{neighbor}; {command}; {neighbor}"));
                assert_eq!(
                    together,
                    [&*other, &alone, &other].concat(),
                    "{command:.80} next to {neighbor:.80}"
                );
            }
            let others = small.map(|neighbor| {
                let mut wire = RespClient::connect(server);
                let alone = wire.query(neighbor);
                move || assert_eq!(wire.query(neighbor), alone, "{neighbor} next to {command:.80}")
            });
            with_workers(others, || {
                assert_eq!(outline(&mut wire, command), alone, "{command:.80}")
            });
        }
    }
}

#[test]
fn limits_on_writes_apply_to_each_command() {
    let (server, _dir) = start(&["--max-value-bytes", "3000000", "--max-body-bytes", "4000000"]);
    check(
        &server,
        &[
            [2_999_999, 3_000_000].map(|end| format!("SETRANGE a {end} x")),
            [999_999, 1_000_000]
                .map(|end| format!("MULTI; SETRANGE a 2999999 x; SETRANGE b {end} x; EXEC")),
            [10_000, 10_001].map(|count| {
                format!("EVAL for\ti=1,{count}\tdo\tredis.call('PUBLISH','d',1)end 1 small")
            }),
        ],
    );
}

#[test]
fn limits_on_memory_apply_to_each_command() {
    let (server, _dir) = start(&["--memory-mb", "128"]);
    let mut wire = RespClient::connect(&server);
    let element = "e".repeat(1_000_000);
    for number in 0..30 {
        succeed(&mut wire, &format!("SET {number} {element}; RPUSH list {element}"));
    }
    let keys = |count| (0..count).map(|number| format!(" {number}")).collect::<String>();
    check(
        &server,
        &[
            [19, 30].map(|count| format!("MGET{}", keys(count))),
            [14, 29].map(|last| format!("LRANGE list 0 {last}")),
            [24, 26].map(|count| format!("MULTI; MGET{}; EXEC", " 0".repeat(count))),
        ],
    );
}

#[test]
fn limit_on_the_replies_of_a_transaction_does_not_apply_to_a_pipeline() {
    let (server, _dir) = start(&[]);
    succeed(&mut RespClient::connect(&server), "SETRANGE a 999999 x");
    let read = format!("MGET{}", " a".repeat(68));
    check(&server, &[[read.clone(), format!("MULTI; {read}; EXEC")]]);
}

fn write_after_many_large_reads_does_not_load_them_all(backend: Backend) {
    let (server, _storage) = backend.start(&[&LISTEN[..], &["--memory-mb", "2048"]].concat());
    let mut wire = RespClient::connect(&server);
    for number in 0..120 {
        succeed(&mut wire, &format!("SETRANGE {number} 1048575 x"));
    }
    let reads: String = (0..120).map(|number| format!("STRLEN {number}; ")).collect();
    let mut peak: f64 = 0.0;
    let sample = || peak = peak.max(server.metric("kvstore_in_flight_bytes").expect("the metric"));
    with_workers([sample], || {
        for round in 1..=3 {
            assert_eq!(
                wire.query(&format!("{reads}INCR n")),
                format!("{}:{round}", ":1048576; ".repeat(120))
            );
        }
    });
    assert!(peak < 40e6, "{peak} bytes were reserved");
}
