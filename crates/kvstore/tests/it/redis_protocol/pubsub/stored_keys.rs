//! A key under `pubsub:` is published when an application writes its value, and never again.

use crate::support::{
    deployments::test_each_deployment,
    resp_client::{RespClient, assert_starts_with, start},
    running::{JSON, ServerProcess, expect_exit},
};

test_each_deployment!(only_a_new_value_is_published, import_with_metadata_publishes_nothing);

const KEY: &str = "pubsub:orders:17";

/// Returns the messages that the subscriber has received so far.
fn messages(subscriber: &mut RespClient, publisher: &ServerProcess) -> Vec<String> {
    RespClient::connect(publisher).query("PUBLISH orders end");
    std::iter::repeat_with(|| subscriber.next())
        .take_while(|next| next != "[message orders end]")
        .collect()
}

fn only_a_new_value_is_published(writer: &ServerProcess, other: &ServerProcess) {
    let mut subscriber = RespClient::connect(other);
    subscriber.query("SUBSCRIBE orders");
    writer.http(&format!("PUT /kv-store/v1/kv/{KEY}/"), JSON, r#"{"value": {"paid":1}}"#);
    assert_eq!(messages(&mut subscriber, writer), [r#"[message orders {"paid":1}]"#]);

    let exported = writer.client(&["export"], b"").stdout;
    expect_exit(&writer.client(&["import", "-"], &exported), 0);
    assert_eq!(messages(&mut subscriber, writer), [""; 0], "import");
    expect_exit(&writer.client(&["expire", "--prefix", "pubsub:", "--yes", "3600"], b""), 0);
    assert_eq!(messages(&mut subscriber, writer), [""; 0], "expire");

    let patch = format!("PATCH /kv-store/v1/kv/{KEY}/");
    let batch = "POST /kv-store/v1/kv/batch/";
    let ttl_item = format!(r#"{{"key": "{KEY}", "merge": {{}}, "ttl": 900}}"#);
    let requests = [
        (&*patch, r#"{"ttl": 600}"#.to_owned(), None),
        (&patch, r#"{"ttl": null}"#.to_owned(), None),
        (batch, format!(r#"{{"items": [{ttl_item}, {{"key": "k", "value": 1}}]}}"#), None),
        (
            batch,
            format!(r#"{{"items": [{ttl_item}, {{"key": "pubsub:orders:18", "value": "new"}}]}}"#),
            Some("new"),
        ),
        ("PATCH /kv-store/v1/kv/pubsub:orders:19/", r#"{"increment": 5}"#.to_owned(), Some("5")),
    ];
    for (number, (request, body, published)) in requests.into_iter().enumerate() {
        let headers = format!("{JSON}Idempotency-Key: request-{number}\r\n");
        for _attempt in 0..2 {
            let response = writer.http(request, &headers, &body);
            assert_starts_with(&response, "HTTP/1.1 20");
            assert!(!response.contains('\u{fdd0}'), "{response}");
        }

        let expected = Vec::from_iter(published.map(|value| format!("[message orders {value}]")));
        assert_eq!(messages(&mut subscriber, writer), expected, "{request} {body}");
    }
    assert_eq!(RespClient::connect(other).query(&format!("GET {KEY}")), r#"{"paid":1}"#);
}

fn import_with_metadata_publishes_nothing(writer: &ServerProcess, other: &ServerProcess) {
    let (source, _dir) = start(&[]);
    for key in [KEY, "pubsub:orders:18"] {
        expect_exit(&source.client(&["put", key, "paid"], b""), 0);
    }
    let exported = source.client(&["export", "--with-metadata"], b"").stdout;

    let mut subscriber = RespClient::connect(other);
    subscriber.query("SUBSCRIBE orders");
    expect_exit(&writer.client(&["import", "--with-metadata", "-"], &exported), 0);
    assert_eq!(messages(&mut subscriber, writer), [""; 0]);
    assert_eq!(RespClient::connect(other).query("DBSIZE"), ":2");
}
