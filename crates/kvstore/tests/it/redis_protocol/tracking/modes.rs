//! The options of `CLIENT TRACKING`, and the commands that report them.

use kvstore_testkit::RedisServer;

use super::caching_client::{CachingClient, EVERYTHING};
use crate::support::{
    backend::{Backend, test_each_backend},
    collections::with_workers,
    resp_client::{LISTEN, RespClient, port, start},
    running::eventually,
};

test_each_backend!(noloop_skips_only_own_writes, broadcast_reports_its_prefixes);

#[test]
fn options_and_their_errors_match_redis() {
    let (server, _dir) = start(&[]);
    let redis = RedisServer::start(&[]).expect("Redis");
    let commands = [
        "TRACKING on",
        "TRACKING off",
        "TRACKING maybe",
        "TRACKING on NOLOOP",
        "TRACKING on OPTIN",
        "TRACKING on OPTOUT",
        "TRACKING on OPTIN OPTOUT",
        "TRACKING on BCAST OPTIN",
        "TRACKING on BCAST PREFIX a PREFIX b",
        "TRACKING on BCAST PREFIX ab",
        "TRACKING on BCAST PREFIX c PREFIX cd",
        "TRACKING on PREFIX a",
        "TRACKING on PREFIX",
        "TRACKING on REDIRECT 99999",
        "TRACKING on REDIRECT x",
        "TRACKING on FAST",
        "CACHING yes",
        "CACHING no",
        "CACHING maybe",
    ];

    for first in commands {
        for second in commands {
            let pipeline = format!(
                "RESET; CLIENT {first}; CLIENT {second}; CLIENT TRACKINGINFO; CLIENT GETREDIR; \
                 PING; CLIENT TRACKINGINFO"
            );
            let [ours, theirs] = [port(&server), redis.port()]
                .map(|port| RespClient::connect_to_port(port).query(&pipeline));
            assert_eq!(ours, theirs, "{pipeline}");
        }
    }
}

#[test]
fn caching_applies_to_one_command_or_block() {
    let (server, _dir) = start(&[]);
    let mut writer = RespClient::connect(&server);

    for (commands, exceptions, others) in [
        ("CLIENT CACHING _; GET a; GET b", &["a"][..], &["b"][..]),
        ("GET a; CLIENT CACHING _; PING; GET b", &[], &["a", "b"]),
        ("CLIENT CACHING _; MULTI; PTTL a; GET b; EXEC; GET c", &["a", "b"], &["c"]),
        ("MULTI; GET a; CLIENT CACHING _; GET b; EXEC; GET c", &["b"], &["a", "c"]),
        ("CLIENT CACHING _; EVAL redis.call('mget','a','b') 0; GET c", &["a", "b"], &["c"]),
    ] {
        for (mode, answer, expected) in [("OPTIN", "YES", exceptions), ("OPTOUT", "NO", others)] {
            let mut pipelined = CachingClient::connect(&server, mode);
            pipelined.query(&commands.replace('_', answer));
            let mut stepwise = CachingClient::connect(&server, mode);
            for command in commands.replace('_', answer).split("; ") {
                stepwise.query(command);
            }

            writer.query("MSET a 1 b 1 c 1");
            assert_eq!(pipelined.take_invalidated(&mut writer), expected, "{mode}: {commands}");
            assert_eq!(stepwise.take_invalidated(&mut writer), expected, "{mode}: {commands}");
        }
    }
}

fn noloop_skips_only_own_writes(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut writer = RespClient::connect(&server);

    for options in ["NOLOOP", "BCAST NOLOOP"] {
        let mut client = CachingClient::connect(&server, options);
        for write in ["SET k 1", "INCR k", "MULTI; INCR k; EXEC", "DEL k"] {
            client.query("GET k");
            client.query(write);
            let invalidated = client.take_invalidated(&mut writer);
            assert!(!invalidated.contains(&"k".into()), "{options}: {write}");

            // The client may have cached what it wrote.
            writer.query("SET k 5");
            let invalidated = client.take_invalidated(&mut writer);
            assert!(invalidated.contains(&"k".into()), "{options}: {write}");
        }

        let expiring = format!("expiring{}", options.len());
        client.query(&format!("GET {expiring}"));
        client.query(&format!("SET {expiring} 1 PX 200"));
        client.wait_for(&expiring);
    }
}

/// Another client's write can share the commit, and so the revision, of the client's own write.
#[test]
fn noloop_reports_a_write_that_shares_its_commit() {
    let (server, _dir) = start(&[]);
    let mut client = CachingClient::connect(&server, "BCAST NOLOOP");
    let mut others = [(); 3].map(|()| RespClient::connect(&server));
    let mut writer = RespClient::connect(&server);

    let contender = || drop(writer.query("SET unrelated 1"));
    with_workers([contender], || {
        for _ in 0..100 {
            let [first, second, marker_writer] = &mut others;
            first.send(b"INCR k\r\n").expect("sent");
            client.send("INCR k").expect("sent");
            second.send(b"INCR k\r\n").expect("sent");
            while client.receive().expect("a message").is_none() {}
            let _replies = [first.next(), second.next()];

            assert!(client.take_invalidated(marker_writer).contains(&"k".into()));
        }
    });
}

fn broadcast_reports_its_prefixes(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut writer = RespClient::connect(&server);
    let mut client = CachingClient::connect(&server, "BCAST PREFIX a: PREFIX b:");
    let mut everything = CachingClient::connect(&server, "BCAST");
    let long_name = format!("b:{}", "n".repeat(1_000));

    writer.query(&format!("MSET a:1 1 b:1 1 c:1 1 {long_name} 1; PUBLISH a:channel hidden"));
    writer.query("SELECT 4; HSETEX a:2 EX 900 FIELDS 1 f 1; SELECT 0");
    assert_eq!(client.take_invalidated(&mut writer), ["a:1", "a:2", "b:1", &long_name]);
    assert_eq!(everything.wait_for("a:marker").len(), 5, "hidden entries must not be reported");

    client.query("CLIENT TRACKING ON BCAST PREFIX c:");
    writer.query("MSET a:1 1 c:1 1 d:1 1");
    assert_eq!(client.take_invalidated(&mut writer), ["a:1", "c:1"]);
}

#[test]
fn each_broadcast_client_gets_its_own_keys_in_commit_order() {
    let (server, _dir) = start(&[]);
    let mut writer = RespClient::connect(&server);
    let keys = ["b:2", "ab:1", "b:1:x", "c", "a", "b:1"];

    let cases: [(&str, &[&str]); 6] = [
        ("", &keys),
        ("PREFIX a", &["ab:1", "a"]),
        ("PREFIX a: PREFIX b:", &["b:2", "b:1:x", "b:1"]),
        ("PREFIX a: PREFIX b:", &["b:2", "b:1:x", "b:1"]),
        ("PREFIX a: PREFIX b:1: PREFIX ab PREFIX c", &["ab:1", "b:1:x", "c"]),
        ("PREFIX a: PREFIX b:1:x:", &[]),
    ];
    let connect = |prefixes| CachingClient::connect(&server, &format!("BCAST {prefixes}"));
    let mut clients = cases.map(|(prefixes, _)| connect(prefixes));

    // A client that leaves must not take a shared prefix with it.
    connect("PREFIX b:").query("CLIENT TRACKING OFF");

    for key in keys.into_iter().chain(["a:last"]) {
        writer.query(&format!("SET {key} 1"));
    }
    for (client, (prefixes, expected)) in clients.iter_mut().zip(cases) {
        assert_eq!(client.wait_for("a:last"), expected, "{prefixes}");
    }
}

#[test]
fn key_is_invalidated_under_each_name_that_a_client_uses() {
    let (server, _dir) = start(&[]);
    let mut writer = RespClient::connect(&server);
    let long_name = "n".repeat(1_000);
    let shortened = kvstore_types::redis_names::stored_key(0, long_name.as_bytes());
    let shortened = shortened.expect("a valid name");

    for options in ["", "BCAST"] {
        let mut client = CachingClient::connect(&server, options);
        client.query(&format!("GET {shortened}"));
        writer.query(&format!("INCR {long_name}"));
        assert!(client.take_invalidated(&mut writer).contains(&shortened.to_string()), "{options}");
    }

    let mut listener = CachingClient::connect(&server, "BCAST PREFIX db1: PREFIX a:");
    writer.query("SELECT 1; INCR u; SELECT 2; INCR db1:v; SELECT 0");
    assert_eq!(listener.take_invalidated(&mut writer), ["db1:v"]);
}

#[test]
fn invalidations_follow_a_redirect_until_it_breaks() {
    let (server, _dir) = start(&[]);
    let mut writer = RespClient::connect(&server);

    for (setup, message) in [
        ("SUBSCRIBE __redis__:invalidate", "message __redis__:invalidate"),
        ("HELLO 3", "invalidate"),
    ] {
        let mut receiver = RespClient::connect(&server);
        let id = receiver.query("CLIENT ID").replace(':', "");
        receiver.query(setup);
        let mut client = CachingClient::connect(&server, &format!("REDIRECT {id}"));
        assert!(client.query("CLIENT INFO").contains(&format!(" redir={id}")));

        client.query("GET k");
        writer.query("SET k 1");
        assert_eq!(receiver.next(), format!("[{message} [k]]"));
        writer.query("SELECT 7; FLUSHDB; SELECT 0");
        assert_eq!(receiver.next(), format!("[{message} nil]"));

        client.query("GET k");
        receiver.query("QUIT");
        assert_eq!(receiver.read_to_end(), "");
        writer.query("SET k 2");
        assert_eq!(client.wire.next(), format!("[tracking-redir-broken :{id}]"));
        assert!(client.query("CLIENT TRACKINGINFO").contains("broken_redirect"));
    }
}

#[test]
fn tracking_ends_with_off_reset_or_the_connection() {
    let (server, _dir) = start(&[]);
    let mut writer = RespClient::connect(&server);
    let mut observer = CachingClient::connect(&server, "");

    for end in ["CLIENT TRACKING OFF", "RESET; HELLO 3", "CLIENT TRACKING OFF; CLIENT TRACKING ON"]
    {
        let mut client = CachingClient::connect(&server, "");
        assert!(client.query("CLIENT INFO").contains(" flags=t "));
        client.query(&format!("GET k; {end}"));

        writer.query("SET k 1");
        observer.take_invalidated(&mut writer);
        client.query("PING");
        assert_eq!(client.invalidated, [""; 0], "{end}");
    }
    eventually("one client is left", || writer.query("INFO").contains("tracking_clients:1\r"));

    // This block reads a key before the table knows its connection.
    let mut client = CachingClient::connect(&server, "");
    client.query("CLIENT TRACKING OFF; MULTI; CLIENT TRACKING ON; GET k; EXEC");
    client.wait_for(EVERYTHING);
}
