//! Tests the parts of the change feed that are specific to PostgreSQL: several nodes that share one
//! feed, `migrate --changes`, and the privileges that the feed needs.

use serde_json::{Value, json};

use crate::{
    server::changes::{changes, cursor, json_body, next_event, open_event_stream_with_query},
    support::{
        backend::TestDatabase,
        running::{JSON, ServerProcess, eventually, expect_exit, kvstore, run, text},
    },
};

const CHANGES: &str = "/kv-store/v1/changes/";

fn put(server: &ServerProcess, key: &str) {
    expect_exit(&server.client(&["put", key, "v"], b""), 0);
}

/// Returns the keys of a page's changes.
pub(super) fn keys(page: &Value) -> Vec<String> {
    let changes = page["changes"].as_array().expect("a list");
    changes.iter().map(|change| change["key"].as_str().expect("a key").to_owned()).collect()
}

#[test]
fn cursor_from_one_node_continues_on_another() {
    let database = TestDatabase::create();
    let nodes = [database.start_node(&[]), database.start_node(&[])];
    let start = cursor(&changes(&nodes[0], ""));
    let written: Vec<_> = (0..10).map(|number| format!("k{number}")).collect();
    written.iter().zip(nodes.iter().cycle()).for_each(|(key, node)| put(node, key));
    // The changes of a batch share a commit, so some cursors point into the middle of a commit.
    let batch: Vec<_> = (0..5).map(|number| format!("l{number}")).collect();
    let lines: String =
        batch.iter().map(|key| format!("{}\n", json!({ "key": key, "value": "v" }))).collect();
    expect_exit(&nodes[1].client(&["batch", "-"], lines.as_bytes()), 0);
    let written = [written, batch].concat();

    let (mut position, mut seen, mut turns) = (start.clone(), Vec::new(), nodes.iter().cycle());
    eventually("all changes have been received", || {
        let page = changes(turns.next().expect("a node"), &format!("cursor={position}&limit=3"));
        position = cursor(&page);
        seen.extend(keys(&page));
        seen.len() >= written.len()
    });
    assert_eq!(seen, written);
    for node in &nodes {
        assert_eq!(keys(&changes(node, &format!("cursor={start}"))), written);
    }

    // An event's ID remains valid after the node that sent it has been killed.
    let [first, second] = nodes;
    let mut stream = open_event_stream_with_query(&first, &format!("?cursor={position}"), "");
    put(&second, "before");
    let (id, page) = next_event(&mut stream);
    assert_eq!(keys(&page), ["before"]);
    drop(first);
    put(&second, "after");
    let mut stream = open_event_stream_with_query(&second, "", &format!("Last-Event-ID: {id}\r\n"));
    assert_eq!(keys(&next_event(&mut stream).1), ["after"]);
    second.stop();
}

#[test]
fn cursor_from_another_database_is_gone() {
    let [one, other] = [(); 2].map(|()| TestDatabase::create().start_node(&[]));
    let foreign = cursor(&changes(&other, ""));
    put(&one, "k");
    let rejected = one.http_get(&format!("{CHANGES}?cursor={foreign}"));
    assert!(rejected.starts_with("HTTP/1.1 410 "), "{rejected}");
}

#[test]
fn link_signed_by_one_node_streams_changes_from_another() {
    const TOKEN: &str = "a-token-of-20-letters";
    let database = TestDatabase::create();
    let [signer, other] = [(); 2].map(|()| {
        let mut command = database.serve_command(&[]);
        command.env("KVSTORE_TOKEN", TOKEN);
        ServerProcess::start_command(command)
    });
    let body = json!({ "path": format!("{CHANGES}?prefix=todo:") }).to_string();
    let headers = format!("Authorization: Bearer {TOKEN}\r\n{JSON}");
    let response = signer.http("POST /kv-store/v1/links/", &headers, &body);
    let link = json_body(&response);
    let query = link["url"].as_str().and_then(|url| url.strip_prefix(CHANGES)).expect("a link");
    let mut stream = open_event_stream_with_query(&other, query, "");
    for key in ["private", "todo:1"] {
        expect_exit(&signer.client(&["put", key, "v", "--token", TOKEN], b""), 0);
    }
    assert_eq!(keys(&next_event(&mut stream).1), ["todo:1"]);
}

#[test]
fn disabled_feed_reports_the_cause_and_invalidates_earlier_cursors() {
    let database = TestDatabase::create();
    let server = database.start_node(&[]);
    let earlier = cursor(&changes(&server, ""));
    put(&server, "before");

    database.turn_changes("off");
    eventually("the feed is off", || server.http_get(CHANGES).starts_with("HTTP/1.1 501 "));
    let started_later = database.start_node(&[]);
    for node in [&server, &started_later] {
        for query in ["", "initial=true", &format!("cursor={earlier}&wait=50")] {
            let rejected = node.http_get(&format!("{CHANGES}?{query}"));
            assert!(
                rejected.starts_with("HTTP/1.1 501 ") && rejected.contains("--changes on"),
                "{query}: {rejected}"
            );
        }
    }
    let watch = server.client(&["watch"], b"");
    expect_exit(&watch, 2);
    assert!(text(&watch.stderr).contains("--changes on"), "{watch:?}");
    put(&server, "while off");
    assert_eq!(database.sql("SELECT count(*) FROM kv_changes"), "0");

    database.turn_changes("on");
    for node in [&server, &started_later] {
        eventually("the feed is on", || node.http_get(CHANGES).starts_with("HTTP/1.1 200 "));
        let rejected = node.http_get(&format!("{CHANGES}?cursor={earlier}"));
        assert!(rejected.starts_with("HTTP/1.1 410 "), "{rejected}");
    }
    let page = changes(&server, &format!("initial=true&cursor={earlier}"));
    assert_eq!(page["reset"], true, "{page}");
    assert_eq!(keys(&page), ["before", "while off"]);
    put(&server, "after");
    let page = changes(&started_later, &format!("cursor={}&wait=50", cursor(&page)));
    assert_eq!(keys(&page), ["after"]);
}

#[test]
fn role_without_privileges_on_the_feed_is_told_what_to_grant() {
    let database = TestDatabase::create();
    expect_exit(&database.migrate(&[]), 0);
    let url = database.create_role("without_feed");
    database.sql("REVOKE ALL ON kv_changes, kv_commits, kv_change_steps FROM without_feed");
    let serve = || {
        let mut command = kvstore(&["serve", "--storage", "postgres", "--listen", "127.0.0.1:0"]);
        command.args(["--database-url", &url]);
        command
    };
    let output = run(serve(), b"");
    expect_exit(&output, 2);
    let message = text(&output.stderr);
    let statements = message.split("GRANT ").skip(1).filter_map(|rest| rest.split_once(';'));
    let grants: String = statements.map(|(grant, _)| format!("GRANT {grant};")).collect();
    assert!(!grants.is_empty(), "{message}");
    database.sql(&grants);

    let server = ServerProcess::start_command(serve());
    let start = cursor(&changes(&server, ""));
    put(&server, "k");
    assert_eq!(keys(&changes(&server, &format!("cursor={start}&wait=50"))), ["k"]);
    server.stop();
}
