//! Tests what Redis 7.4 has added apart from the hash commands. The installed Redis 7.0 cannot serve
//! as the reference, so the expected replies are those of Redis 8.

use crate::{
    redis_protocol::collections::nodes::{on_a_cluster, on_postgres},
    support::{
        backend::{Backend, test_each_backend},
        collections::{PAGED_LENGTH, block, succeed, wait_for_blocked},
        resp_client::{LISTEN, RespClient, SMALL_PAGES, assert_starts_with, script, start},
        running::{ServerProcess, eventually},
    },
};

test_each_backend!(new_store_reports_7_4, changes_of_field_ttls_are_keyspace_events);

/// Returns the version in `INFO`, in `HELLO`, and in both of Lua's forms.
fn versions(wire: &mut RespClient) -> [String; 4] {
    let hello = wire.query("HELLO 2");
    let mut hello = hello.split(' ').skip_while(|word| *word != "version");

    [
        info_field(wire, "redis_version"),
        hello.nth(1).expect("a version").to_owned(),
        wire.eval("return redis.REDIS_VERSION"),
        wire.eval("return bit.tohex(redis.REDIS_VERSION_NUM, 6)"),
    ]
}

const VERSIONS_7_4: [&str; 4] = ["7.4.0", "7.4.0", "7.4.0", "070400"];

fn info_field(wire: &mut RespClient, name: &str) -> String {
    let info = wire.query("INFO");
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.expect(name).to_owned()
}

fn client_field(wire: &mut RespClient, name: &str) -> u64 {
    let info = wire.query("CLIENT INFO");
    let value = info.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
    value.expect(name).parse().expect("a number")
}

fn new_store_reports_7_4(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut wire = RespClient::connect(&server);

    assert_eq!(versions(&mut wire), VERSIONS_7_4);
    assert!(!wire.query("INFO all").contains("valkey"));
}

#[test]
fn plus_reads_the_last_entry_of_each_stream() {
    let (server, _dir) = start(&SMALL_PAGES);
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, "XADD s 1 f a; XADD s 2 f b; XADD empty 1 f a; XDEL empty 1; SET text 1");
    succeed(&mut wire, "XADD cut 1 f a; XADD cut 2 f b; XDEL cut 2; XGROUP CREATE s g 0");
    for id in 1..=PAGED_LENGTH {
        succeed(&mut wire, &format!("XADD paged {id} f v"));
    }

    let last = "[s [[2-0 [f b]]]]";
    for (arguments, reply) in [
        ("STREAMS s +", format!("[{last}]")),
        ("COUNT 5 STREAMS s +", format!("[{last}]")),
        ("BLOCK 0 STREAMS s +", format!("[{last}]")),
        ("STREAMS paged +", format!("[[paged [[{PAGED_LENGTH}-0 [f v]]]]]")),
        ("STREAMS missing s empty + + +", format!("[{last}]")),
        ("BLOCK 0 STREAMS cut s paged + 1 $", format!("[[cut [[1-0 [f a]]]] {last}]")),
        ("STREAMS missing empty + +", "nil".to_owned()),
        ("BLOCK 1 STREAMS missing empty + +", "nil".to_owned()),
    ] {
        let command = format!("XREAD {arguments}");
        assert_eq!(wire.query(&command), reply, "{command}");

        let in_block = wire.query(&format!("MULTI; {command}; EXEC"));
        assert_eq!(in_block, format!("+OK; +QUEUED; [{reply}]"), "{command}");

        let in_script = wire.query(&format!("EVAL return(redis.call(unpack(ARGV))) 0 {command}"));
        assert_eq!(in_script, reply, "{command}");
    }

    for (command, error) in [
        ("XREAD STREAMS text +", "-WRONGTYPE"),
        ("XREAD STREAMS s ++", "-ERR Invalid stream ID"),
        ("XREAD STREAMS s cut +", "-ERR Unbalanced 'xread' list of streams"),
        ("XREADGROUP GROUP g c STREAMS s +", "-ERR The + ID is meaningless"),
    ] {
        assert_starts_with(&wire.query(command), error);
    }
}

#[test]
fn script_reads_a_stream_without_blocking() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);

    assert_eq!(wire.eval("return redis.call('XREAD', 'BLOCK', 0, 'STREAMS', 's', '$')"), "nil");
}

#[test]
fn single_node_wakes_readers_and_kills_old_clients() {
    let (server, _dir) = start(&[]);
    plus_waits_for_the_first_entry(&[&server]);
    maxage_kills_only_older_clients(&[&server]);
}

#[test]
fn cluster_reports_7_4_wakes_readers_and_kills_old_clients() {
    on_a_cluster(&[
        every_node_reports_7_4,
        plus_waits_for_the_first_entry,
        maxage_kills_only_older_clients,
    ]);
}

#[test]
fn postgres_nodes_wake_readers() {
    on_postgres(&[plus_waits_for_the_first_entry]);
}

fn every_node_reports_7_4(nodes: &[&ServerProcess]) {
    for node in nodes {
        let mut wire = RespClient::connect(node);
        eventually("the node reports 7.4", || versions(&mut wire) == VERSIONS_7_4);
    }
}

fn plus_waits_for_the_first_entry(nodes: &[&ServerProcess]) {
    let mut writer = RespClient::connect(nodes.first().expect("a node"));
    let node = nodes.last().expect("a node");
    let mut observer = RespClient::connect(node);
    succeed(&mut writer, "XADD empty 1 f a; XDEL empty 1; XADD old 1 f a");

    for (streams, write, reply) in [
        ("new +", "XADD new 1 f a", "[[new [[1-0 [f a]]]]]"),
        ("old empty $ +", "XADD empty 2 f b", "[[empty [[2-0 [f b]]]]]"),
        ("old missing $ +", "XADD old 2 f b", "[[old [[2-0 [f b]]]]]"),
        ("two +", "MULTI; XADD two 1 f a; XADD two 2 f b; EXEC", "[[two [[2-0 [f b]]]]]"),
    ] {
        wait_for_blocked(&mut observer, 0);
        let command = format!("XREAD BLOCK 0 STREAMS {streams}");
        let mut reader = block(RespClient::connect(node), &mut observer, &command);

        succeed(&mut writer, write);
        assert_eq!(reader.next(), reply, "{command}");
    }
}

fn maxage_kills_only_older_clients(nodes: &[&ServerProcess]) {
    let mut admin = RespClient::connect(nodes.first().expect("a node"));
    let mut clients: Vec<_> = nodes.iter().map(|node| RespClient::connect(node)).collect();
    for client in clients.iter_mut().chain([&mut admin]) {
        eventually("the client is a second old", || client_field(client, "age") >= 1);
    }

    for (options, reply) in [
        ("MAXAGE 9000", ":0"),
        ("MAXAGE 1 MAXAGE 9000 SKIPME no", ":0"),
        ("MAXAGE 1 TYPE pubsub", ":0"),
        ("MAXAGE 0", "-ERR maxage should be greater than 0"),
        ("MAXAGE -1", "-ERR maxage should be greater than 0"),
        ("MAXAGE 1.5", "-ERR maxage is not an integer or out of range"),
    ] {
        assert_eq!(admin.query(&format!("CLIENT KILL {options}")), reply, "{options}");
    }

    for mut client in clients {
        let id = client_field(&mut client, "id");
        assert_eq!(admin.query(&format!("CLIENT KILL maxage 1 ID {id}")), ":1");
        assert_eq!(client.read_to_end(), "");
    }

    assert_starts_with(&admin.query("CLIENT KILL MAXAGE 1"), ":");
    assert_eq!(admin.query("PING"), "+PONG");
}

#[test]
fn scripts_have_a_clock_and_nothing_else_of_os() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);

    let list =
        "local names = {} for name in pairs(os) do names[#names + 1] = name end return names";
    assert_eq!(wire.eval(list), "[clock]");

    let wait = "local start = os.clock() while os.clock() - start < 0.001 do end return 1";
    assert_eq!(wire.eval(wait), ":1");
}

#[test]
fn bit_commands_check_their_arguments_before_their_key() {
    const NOT_AN_INTEGER: &str = "-ERR value is not an integer or out of range";
    const SYNTAX: &str = "-ERR syntax error";

    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, "SET text a; RPUSH list a");

    for key in ["missing", "text", "list"] {
        for (name, arguments, error) in [
            ("BITCOUNT", "0", SYNTAX),
            ("BITCOUNT", "a b", NOT_AN_INTEGER),
            ("BITCOUNT", "-1 -2 word", SYNTAX),
            ("BITPOS", "1 a", NOT_AN_INTEGER),
            ("BITPOS", "1 0 a word", SYNTAX),
            ("BITPOS", "1 0 1 BIT more", SYNTAX),
        ] {
            let command = format!("{name} {key} {arguments}");
            assert_eq!(wire.query(&command), error, "{command}");
        }
    }
}

#[test]
fn watched_keys_count_once_until_the_watch_ends() {
    let (server, _dir) = start(&[]);
    let mut observer = RespClient::connect(&server);
    let mut counts =
        || ["watching_clients", "total_watched_keys"].map(|name| info_field(&mut observer, name));
    let mut other = RespClient::connect(&server);
    succeed(&mut other, "WATCH a");

    let mut wire = RespClient::connect(&server);
    for end in ["UNWATCH", "MULTI; EXEC", "MULTI; DISCARD", "RESET"] {
        succeed(&mut wire, "WATCH a a b; WATCH b c");
        assert_eq!(client_field(&mut wire, "watch"), 3);
        assert_eq!(counts(), ["2", "3"]);

        succeed(&mut wire, end);
        assert_eq!(client_field(&mut wire, "watch"), 0, "{end}");
        assert_eq!(counts(), ["1", "1"], "{end}");
    }

    drop(other);
    eventually("the closed connection no longer counts", || counts() == ["0", "0"]);
}

#[test]
fn info_counts_subscribers_and_disconnections() {
    let (server, _dir) = start(&["--memory-mb", "64"]);
    let mut wire = RespClient::connect(&server);

    let mut subscriber = RespClient::connect(&server);
    subscriber.query("SUBSCRIBE news; PSUBSCRIBE other*");
    assert_eq!(info_field(&mut wire, "pubsub_clients"), "1");

    eventually("the subscriber is disconnected", || {
        succeed(&mut wire, &format!("PUBLISH news {}", "m".repeat(1_000_000)));
        info_field(&mut wire, "client_output_buffer_limit_disconnections") == "1"
    });

    let mut sender = RespClient::connect(&server);
    sender.send(b"*2\r\n$4\r\nECHO\r\n$400000000\r\n").expect("sent");
    assert_starts_with(&sender.next(), "-ERR");
    assert_eq!(info_field(&mut wire, "client_query_buffer_limit_disconnections"), "1");
}

#[test]
fn info_counts_evicted_scripts_but_not_flushed_ones() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);

    for number in 0..1_003 {
        wire.pipeline(&[script(&format!("return {number}"), &[])]).expect("a reply");
    }
    succeed(&mut wire, "SCRIPT FLUSH");
    assert_eq!(info_field(&mut wire, "evicted_scripts"), "3");
}

#[test]
fn info_counts_hashes_with_field_ttls_and_expired_fields() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, "HSET plain a 1; HSET h a 1 b 2 c 3; HEXPIRE h 9000 FIELDS 1 a");

    let keyspace = "db0:keys=2,expires=0,avg_ttl=0,subexpiry=1\r\n";
    assert!(wire.query("INFO keyspace").ends_with(keyspace));
    eventually("the keys are counted", || wire.query("INFO").ends_with(keyspace));

    succeed(&mut wire, "HPEXPIRE h 1 FIELDS 2 b c");
    eventually("the fields are counted", || info_field(&mut wire, "expired_subkeys") == "2");
}

#[test]
fn idle_time_is_null_because_reads_are_not_recorded() {
    let (server, _storage) = Backend::Embedded.start(&LISTEN);
    let replies =
        RespClient::connect(&server).query("OBJECT IDLETIME k; SET k 1; OBJECT IDLETIME k");
    assert_eq!(replies, "nil; +OK; nil");
}

fn changes_of_field_ttls_are_keyspace_events(backend: Backend) {
    let (server, _storage) = backend.start(&[&LISTEN[..], &SMALL_PAGES].concat());
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, "CONFIG SET notify-keyspace-events Egh");

    let mut subscriber = RespClient::connect(&server);
    subscriber.query("PSUBSCRIBE __keyevent@*");

    for value in ["small".to_owned(), "paged".repeat(1_000)] {
        let create = format!("HSET h a {value} b {value}");
        for (command, events) in [
            (create.as_str(), &["set"][..]),
            ("HEXPIRE h 9000 FIELDS 2 a b", &["set"]),
            ("HEXPIRE h 9000 NX FIELDS 1 a", &[]),
            ("HPERSIST h FIELDS 1 a", &["set"]),
            ("HPEXPIRE h 1 FIELDS 1 a", &["set", "set"]),
            ("HPEXPIRE h 1 FIELDS 1 b", &["set", "del"]),
            (create.as_str(), &["set"]),
            ("HPEXPIREAT h 1 FIELDS 2 a b", &["del"]),
        ] {
            succeed(&mut wire, command);
            for event in events {
                let expected = format!("[pmessage __keyevent@* __keyevent@0__:{event} h]");
                assert_eq!(subscriber.next(), expected, "{command}");
            }
        }
    }
}
