//! Tests consumer groups and keyspace notifications. Each scenario writes through the first node
//! and reads through the last.

use super::nodes::{on_a_cluster, on_postgres};
use crate::support::{
    collections::{PAGED_LENGTH, add, block, succeed},
    resp_client::{RespClient, SMALL_PAGES, assert_starts_with, start},
    running::{ServerProcess, eventually},
};

const SCENARIOS: &[fn(&[&ServerProcess])] = &[
    blocked_consumers_wake,
    groups_follow_their_stream,
    lag_ignores_trimmed_entries,
    changes_are_announced,
];

#[test]
fn groups_and_notifications_work_on_one_node() {
    let (server, _dir) = start(&SMALL_PAGES);
    SCENARIOS.iter().for_each(|scenario| scenario(&[&server]));
}

#[test]
fn groups_and_notifications_work_across_cluster_nodes() {
    on_a_cluster(SCENARIOS);
}

#[test]
fn groups_and_notifications_work_across_postgres_nodes() {
    on_postgres(SCENARIOS);
}

fn connect(nodes: &[&ServerProcess]) -> [RespClient; 2] {
    [nodes.first(), nodes.last()].map(|node| RespClient::connect(node.expect("a node")))
}

fn blocked_consumers_wake(nodes: &[&ServerProcess]) {
    let [mut writer, mut observer] = connect(nodes);
    succeed(&mut writer, "XGROUP CREATE jobs a $ MKSTREAM; XGROUP CREATE jobs b $");
    let [mut first, mut second, mut other] = ["a ann", "a bob", "b cy"].map(|who| {
        let [_, client] = connect(nodes);
        block(client, &mut observer, &format!("XREADGROUP GROUP {who} BLOCK 0 STREAMS jobs >"))
    });
    succeed(&mut writer, "XADD jobs 1-1 f v");
    // The consumers of one group compete for the entry.
    eventually("a consumer gets the entry", || first.has_reply() || second.has_reply());
    let (name, mut first, mut second) =
        if first.has_reply() { ("ann", first, second) } else { ("bob", second, first) };
    assert_eq!([first.next(), other.next()], ["[[jobs [[1-1 [f v]]]]]"; 2]);
    assert_eq!(writer.query("XPENDING jobs a"), format!("[:1 1-1 1-1 [[{name} 1]]]"));
    succeed(&mut writer, "XGROUP DESTROY jobs a");
    assert_starts_with(&second.next(), "-NOGROUP");
}

fn groups_follow_their_stream(nodes: &[&ServerProcess]) {
    let [mut writer, mut reader] = connect(nodes);
    succeed(&mut writer, &add("stream", "old", 0..PAGED_LENGTH));
    succeed(&mut writer, "XGROUP CREATE old g 0; XREADGROUP GROUP g ann STREAMS old >");
    let pending = reader.query("XPENDING old g");
    assert_starts_with(&pending, &format!("[:{PAGED_LENGTH} "));
    succeed(&mut writer, "COPY old copy; RENAME old new; XTRIM new MAXLEN 1; XADD old 1 f v");
    assert_eq!(reader.query("XPENDING new g; XINFO GROUPS old"), format!("{pending}; []"));
    assert_eq!(reader.query("XGROUP DELCONSUMER new g ann"), format!(":{PAGED_LENGTH}"));
    assert_eq!(reader.query("XPENDING copy g"), pending);
}

fn lag_ignores_trimmed_entries(nodes: &[&ServerProcess]) {
    let [mut writer, mut reader] = connect(nodes);
    succeed(&mut writer, "XGROUP CREATE s g 0 MKSTREAM ENTRIESREAD 0; XGROUP CREATECONSUMER s g c");
    succeed(&mut writer, "XADD s 1 f v; XADD s 2 f v; XADD s MAXLEN 1 3 f v");
    for state in ["0-0 entries-read :0 lag :1", "3-0 entries-read :3 lag :0"] {
        let expected = format!("[[name g consumers :1 pending :0 last-delivered-id {state}]]");
        assert_eq!(reader.query("XINFO GROUPS s"), expected);
        succeed(&mut writer, "XREADGROUP GROUP g c NOACK STREAMS s >");
    }
}

fn changes_are_announced(nodes: &[&ServerProcess]) {
    let [mut writer, mut subscriber] = connect(nodes);
    succeed(&mut subscriber, "CONFIG SET notify-keyspace-events KEA");
    succeed(&mut subscriber, "SUBSCRIBE __keyspace@1__:route");
    succeed(&mut writer, "SET route 0; SELECT 1; SET other 1");
    for (command, event) in [
        ("SET route 1", "set"),
        ("DEL route", "del"),
        ("SET route 2 PX 2000", "set"),
        ("PING", "expired"),
    ] {
        succeed(&mut writer, command);
        assert_eq!(subscriber.next(), format!("[message __keyspace@1__:route {event}]"));
    }
}
