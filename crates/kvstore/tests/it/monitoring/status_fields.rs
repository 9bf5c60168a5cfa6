//! Compares the fields of status replies with those of a real Redis, because clients parse them as
//! fixed records.

use std::collections::BTreeSet;

use kvstore_testkit::RedisServer;

use crate::support::{
    collections::{items, succeed},
    resp_client::{RespClient, WireReply, port, split_command, start},
};

/// Returns the keys of all maps in a reply, and the names in its `name:value` and `name=value` strings.
fn field_names(reply: &WireReply) -> BTreeSet<String> {
    match reply {
        WireReply::List('%', pairs) => {
            let keys = pairs.iter().step_by(2).map(ToString::to_string);
            keys.chain(pairs.iter().flat_map(field_names)).collect()
        }
        WireReply::List(_, all) => all.iter().flat_map(field_names).collect(),
        text => {
            text.to_string().trim_start_matches("txt:").lines().flat_map(names_in_line).collect()
        }
    }
}

fn names_in_line(line: &str) -> Vec<String> {
    if line.starts_with('#') {
        return vec![line.to_owned()];
    }
    if !line.contains('=') {
        return Vec::from_iter(line.split_once(':').map(|(name, _)| name.to_owned()));
    }
    // The name before such a line depends on the commands and keys that the server has seen.
    line.split([' ', ',', ':'])
        .filter_map(|pair| Some(pair.split_once('=')?.0.to_owned()))
        .collect()
}

fn ask(wire: &mut RespClient, command: &str) -> WireReply {
    wire.pipeline(&[split_command(command)]).expect("a reply").remove(0)
}

#[test]
fn status_replies_have_every_field_of_redis() {
    let redis =
        RedisServer::start(&["--appendonly", "yes", "--latency-tracking", "no"]).expect("Redis");
    let (server, _dir) = start(&[]);
    let mut wires = [RespClient::connect_to_port(redis.port()), RespClient::connect(&server)];
    for wire in &mut wires {
        succeed(wire, "HELLO 3; CONFIG SET slowlog-log-slower-than 0; XADD s * f v");
        succeed(wire, "XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >");
    }

    let sections = "server clients memory persistence stats replication cpu modules commandstats \
        errorstats latencystats cluster keyspace";
    let infos = sections.split(' ').map(|section| format!("INFO {section}"));
    let others = [
        "HELLO 3",
        "CLIENT INFO",
        "CLIENT LIST",
        "XINFO STREAM s",
        "XINFO STREAM s FULL",
        "XINFO GROUPS s",
        "XINFO CONSUMERS s g",
    ];
    for command in infos.chain(others.map(String::from)) {
        let [expected, found] = wires.each_mut().map(|wire| field_names(&ask(wire, &command)));
        let missing = Vec::from_iter(expected.difference(&found));
        assert!(!expected.is_empty() && missing.is_empty(), "{command} lacks {missing:?}");
    }

    for command in ["ROLE", "TIME", "XPENDING s g"] {
        let [expected, found] = wires.each_mut().map(|wire| items(ask(wire, command)).len());
        assert_eq!(found, expected, "{command}");
    }
    for command in ["SLOWLOG GET 1", "COMMAND INFO get", "XPENDING s g - + 1"] {
        let first_record = |wire| items(items(ask(wire, command)).remove(0));
        let [expected, found] = wires.each_mut().map(first_record);
        assert_eq!(found.len(), expected.len(), "{command}");
    }
}

#[test]
fn client_list_shows_the_modes_that_redis_shows() {
    let redis = RedisServer::start(&[]).expect("Redis");
    let (server, _dir) = start(&[]);
    for commands in
        ["PING", "SUBSCRIBE a", "PSUBSCRIBE a", "MONITOR", "CLIENT NO-EVICT on", "MULTI; INCR a"]
    {
        let [expected, found] = [redis.port(), port(&server)].map(|port| {
            let mut wire = RespClient::connect_to_port(port);
            let id = wire.query("CLIENT ID").replace(':', "");
            succeed(&mut wire, commands);

            let line = RespClient::connect_to_port(port).query(&format!("CLIENT LIST ID {id}"));
            let is_mode = |field: &&str| field.starts_with("flags=") || field.starts_with("multi=");
            line.split(' ').filter(is_mode).map(String::from).collect::<Vec<_>>()
        });
        assert_eq!((found.len(), found), (2, expected), "{commands}");
    }
}

#[test]
fn client_info_counts_each_kind_of_subscription() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    for (commands, counts) in [
        ("HELLO 3; SUBSCRIBE a; SUBSCRIBE a; SUBSCRIBE b; PSUBSCRIBE c", " sub=2 psub=1 ssub=0 "),
        ("UNSUBSCRIBE a; UNSUBSCRIBE none; SSUBSCRIBE d", " sub=1 psub=1 ssub=1 "),
        ("RESET", " sub=0 psub=0 ssub=0 "),
    ] {
        succeed(&mut wire, commands);
        let info = wire.query("CLIENT INFO");
        assert!(info.contains(counts), "{commands}: {info}");
    }
}
