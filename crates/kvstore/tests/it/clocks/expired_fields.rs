//! Tests that no reader sees the expired fields that probation keeps stored.

use serde_json::{Value, json};

use super::probation::{DAY, LENGTHS, ShiftedNode, expiring};
use crate::{
    server::{
        changes::json_body,
        collections::{call, get, request},
    },
    support::{collections::element, running::expect_exit},
};

/// Starts a node on probation. In the hashes `part:LENGTH`, only the field `kept` has not expired.
/// In the hashes `all:LENGTH:NUMBER`, which have a TTL themselves, every field has expired.
fn start_with_expired_fields(copies: usize) -> ShiftedNode {
    let node = ShiftedNode::start(0, &[]);
    for length in LENGTHS {
        let key = format!("part:{length}");
        node.query(&format!("{}; HSET {key} kept 1", expiring(&key, length)));

        for key in (0..copies).map(|number| format!("all:{length}:{number}")) {
            node.query(&format!("{}; EXPIRE {key} {}", expiring(&key, length), 9 * DAY));
        }
    }
    node.restart(DAY)
}

fn status(response: &str) -> &str {
    response.split(' ').nth(1).unwrap_or_default()
}

#[test]
fn http_reads_omit_expired_fields() {
    let node = start_with_expired_fields(1);
    let server = &node.server;
    let keys = json!({"keys": ["all:2:0", "all:300:0", "part:2", "part:300"]});

    for (line, body) in [
        ("GET kv/", &Value::Null),
        ("GET kv/?consistency=stale", &Value::Null),
        ("GET kv/?delimiter=/", &Value::Null),
        ("GET kv/?preview=100", &Value::Null),
        ("GET kv/?field_ttls=true", &Value::Null),
        ("GET changes/?initial=true", &Value::Null),
        ("POST read/", &keys),
        ("POST read/?snapshot=false", &keys),
    ] {
        let response = request(server, line, "", body);
        assert_eq!(response.matches("kept").count(), 2, "{line}: {response:.900}");
        assert!(!response.contains("element-") && !response.contains("\"all:"), "{line}");
        assert!(response.contains("cache-control: no-store"), "{line}");
    }
    for query in ["keys_only=true", "keys_only=true&field_ttls=true"] {
        assert_eq!(get(server, &format!("kv/?{query}"))["count"], 2, "{query}");
    }

    for length in LENGTHS {
        for line in ["GET kv", "HEAD kv", "GET elements"] {
            let response = request(server, &format!("{line}/all:{length}:0/"), "", &Value::Null);
            assert_eq!(status(&response), "404", "{line}");
        }
        let page = get(server, &format!("elements/part:{length}/?limit=1000"));
        assert_eq!([&page["length"], &page["elements"]], [&json!(1), &json!([["kept", "1"]])]);
    }
}

#[test]
fn response_without_its_expired_fields_cannot_be_cached_or_resumed() {
    const VALUE: &str = r#"{"kept":"1"}"#;
    let node = start_with_expired_fields(0);

    for key in LENGTHS.map(|length| format!("part:{length}")) {
        let entry = get(&node.server, &format!("kv/{key}/"));
        assert_eq!(entry["value"].to_string(), VALUE);
        let revision = &entry["revision"];

        for headers in [
            String::new(),
            format!("If-None-Match: \"{revision}\", \"{revision}-raw\"\r\n"),
            "If-Modified-Since: Fri, 01 Jan 2100 00:00:00 GMT\r\n".into(),
            format!("Range: bytes=2-\r\nIf-Range: \"{revision}-raw\"\r\n"),
            format!("Range: bytes=2-\r\nIf-Match: \"{revision}\"\r\n"),
        ] {
            for line in ["GET kv/@/", "GET kv/@/?raw=true", "HEAD kv/@/", "HEAD kv/@/?raw=true"] {
                let response =
                    request(&node.server, &line.replace('@', &key), &headers, &Value::Null);
                assert_eq!(status(&response), "200", "{line} {headers}");
                assert!(!response.contains("etag:") && response.contains("no-store"), "{response}");
                if line.ends_with("raw=true") {
                    let length = format!("content-length: {}\r\n", VALUE.len());
                    assert!(response.contains(&length), "{response}");
                }
            }
        }

        let short_request = node.server.http_get(&format!("/kv-store/v1/kv/{key}/"));
        assert!(!short_request.contains("etag:") && short_request.contains(VALUE));
        assert_eq!(expect_exit(&node.server.client(&["get", &key], b""), 0).trim(), VALUE);
    }
}

#[test]
fn exports_omit_expired_fields() {
    let node = start_with_expired_fields(1);
    for key in LENGTHS.map(|length| format!("ttl:{length}")) {
        node.query(&format!("COPY {} {key}", key.replace("ttl", "part")));
        node.query(&format!("HSETEX {key} EX 9000 FIELDS 1 later 1"));
    }

    for format in ["ndjson", "resp"] {
        let export = expect_exit(&node.server.client(&["export", "--format", format], b""), 0);
        let counts = ["kept", "later", "element-", "all:"].map(|text| export.matches(text).count());
        // A command for the TTL names the field again.
        assert_eq!(counts, [4, if format == "resp" { 4 } else { 2 }, 0, 0], "{export:.900}");
    }
}

#[test]
fn http_writes_treat_a_hash_without_live_fields_as_missing() {
    let put = json!({"value": "new"});
    let cases = [
        ("PUT", "", put.clone(), "201", "+string; :-1"),
        ("PUT", "If-None-Match: *\r\n", put.clone(), "201", "+string; :-1"),
        ("PUT", "If-Match: *\r\n", put, "412", "+none; :-2"),
        ("PATCH", "", json!({"merge": {"new": "1"}}), "404", "+none; :-2"),
        ("PATCH", "", json!({"ttl": 900}), "404", "+none; :-2"),
        ("PATCH", "", json!({"increment": 2}), "201", "+string; :-1"),
        ("DELETE", "If-Match: *\r\n", Value::Null, "412", "+none; :-2"),
        ("DELETE", "", Value::Null, "404", "+none; :-2"),
    ];
    let node = start_with_expired_fields(cases.len() + 1);

    for length in LENGTHS {
        for (number, (method, headers, body, expected, state)) in cases.iter().enumerate() {
            let key = format!("all:{length}:{number}");
            let response = request(&node.server, &format!("{method} kv/{key}/"), headers, body);
            assert_eq!(status(&response), *expected, "{method} {headers} {body}: {response}");
            assert_eq!(node.query(&format!("TYPE {key}; TTL {key}")), *state, "{method} {body}");
        }

        let key = format!("all:{length}:{}", cases.len());
        let batch = json!({"items": [{"key": key, "value": "new", "if_none_match": "*"}]});
        call(&node.server, "POST kv/batch/", &batch);

        for patch in [json!({"ttl": 9_000}), json!({"merge": {"kept": "1"}})] {
            let response = request(&node.server, &format!("PATCH kv/part:{length}/"), "", &patch);
            assert_eq!(json_body(&response)["value"], json!({"kept": "1"}), "{patch}");
        }
    }

    // Only the writes that were applied, and the unconditional delete, have removed fields.
    let node = node.restart(0);
    for length in LENGTHS {
        let exists = |number| node.query(&format!("TYPE all:{length}:{number}")) == "+hash";
        let kept = Vec::from_iter((0..cases.len()).filter(|number| exists(*number)));
        assert_eq!(kept, [2, 3, 4, 6]);
        assert_eq!(node.query(&format!("HEXISTS part:{length} {}", element(0))), ":1");
    }
}

#[test]
fn redis_commands_treat_a_hash_without_live_fields_as_missing() {
    let node = start_with_expired_fields(1);
    assert_eq!(node.query("KEYS *; KEYS all*"), "[part:2 part:300]; []");

    node.query("DEL part:2 part:300");
    assert_eq!(node.query("RANDOMKEY; EXISTS all:2:0 all:300:0"), "nil; :0");
    assert_eq!(node.query("DEL all:2:0 all:300:0"), ":0");
    assert_eq!(node.restart(0).query("DBSIZE"), ":0");
}
