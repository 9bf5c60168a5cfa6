//! Checks that the generator counts exactly what a server has done.

use std::collections::HashSet;

use kvstore_testkit::RedisServer;

use super::{
    generator::{RunLimit, run},
    replies::WireProtocol::{Http, Redis},
    spec::LoadSpec,
};

#[test]
fn reply_is_complete_only_at_its_last_byte() {
    for (protocol, reply) in [
        (Redis, "+OK\r\n"),
        (Redis, "$-1\r\n"),
        (Redis, "*3\r\n$4\r\n\r\n-x\r\n*1\r\n:-2\r\n*0\r\n"),
        (Http, "HTTP/1.1 204 No Content\r\n\r\n"),
        (Http, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"),
        (Http, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n"),
        (Http, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nA: b\r\n\r\n"),
    ] {
        let input = reply.repeat(2).into_bytes();
        for end in 0..=input.len() {
            let expected = (end >= reply.len()).then_some(reply.len());
            assert_eq!(protocol.reply_length(&input[..end]).unwrap(), expected, "{reply:?} {end}");
        }
    }
}

#[test]
fn error_replies_are_failures() {
    for (protocol, reply) in [
        (Redis, "-ERR no\r\n"),
        (Redis, "*2\r\n:1\r\n-WRONGTYPE no\r\n"),
        (Http, "HTTP/1.1 404 Not Found\r\n\r\n"),
        (Http, "HTTP/1.1 503 Service Unavailable\r\n\r\n"),
    ] {
        assert!(protocol.reply_length(reply.as_bytes()).is_err(), "{reply:?}");
    }
}

#[test]
fn placeholders_cover_their_ranges() {
    for (template, distinct) in [
        ("<each:1000>", 1000),
        ("<any:3> <any:3>", 9),
        ("<same:3>; <same:3>", 3),
        ("a literal >", 1),
    ] {
        let mut load = LoadSpec::redis(template).unwrap();
        let mut requests = HashSet::new();
        for _ in 0..1000 {
            let mut request = Vec::new();
            load.encode(&mut request).unwrap();
            requests.insert(request);
        }
        assert_eq!(requests.len(), distinct, "{template}");
    }
}

#[test]
fn every_counted_operation_was_executed() {
    let server = RedisServer::start(&[]).unwrap();
    let mut client = redis::Client::open(server.url()).unwrap();
    let load = || LoadSpec::redis("MULTI; INCR n; SET k <text:500>; EXEC").unwrap();
    for (mut load, operations) in [
        (load(), 100),
        (load().connections(3).pipeline(7), 100),
        (load().fixed_rate(10_000.0), 100),
        (load().weight(30.0), 4),
    ] {
        let sample = run(&mut load, &[server.port()], RunLimit::Count(100)).unwrap();
        assert_eq!(sample.latencies_us.len(), operations);
        assert_eq!(redis::cmd("GETDEL").arg("n").query::<u64>(&mut client).unwrap(), operations);
    }
}

#[test]
fn stall_is_charged_to_every_delayed_request() {
    let server = RedisServer::start(&["--hz", "500"]).unwrap();
    let mut load = LoadSpec::redis("BLPOP empty 0.01").unwrap().connections(1).fixed_rate(1e6);
    let sample = run(&mut load, &[server.port()], RunLimit::Count(10)).unwrap();
    // This is a lower bound, so a slow machine cannot fail it.
    assert!(sample.latency_ms(100.0) > 50.0);
}
