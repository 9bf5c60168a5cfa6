//! Tests that each permission and key prefix allows exactly the operations that it should.

use serde_json::json;

use crate::access::{ROOT_TOKEN, call, start, token};

/// The permissions that an operation requires.
#[derive(Clone, Copy, PartialEq, Debug)]
enum RequiredPermission {
    Nothing,
    Read,
    Write,
    ReadAndWrite,
    Admin,
    Metrics,
}

/// The access test cases. Each row has an operation, a path for keys under `a/`, a path for other
/// keys, a body, and the required permissions. Paths are relative to `/kv-store/v1`, and an empty
/// path is skipped. An operation that involves no keys uses the first path.
const ACCESS_CASES: &[(&str, &str, &str, &str, RequiredPermission)] = &[
    ("GET /kv-store/v1/kv/{key}/", "/kv/a/1/", "/kv/b/", "", RequiredPermission::Read),
    ("GET /kv-store/v1/kv/{key}/", "/kv/?key=a/1", "/kv/?key=b", "", RequiredPermission::Read),
    ("GET /kv-store/v1/kv/{key}/", "/kv/a%2F1/", "/kv/%62/", "", RequiredPermission::Read),
    ("HEAD /kv-store/v1/kv/{key}/", "/kv/a/1/", "/kv/b/", "", RequiredPermission::Read),
    (
        "PUT /kv-store/v1/kv/{key}/",
        "/kv/a/1/",
        "/kv/b/",
        r#"{"value":"x"}"#,
        RequiredPermission::Write,
    ),
    (
        "PUT /kv-store/v1/kv/",
        "/kv/?key=a/1",
        "/kv/?key=b",
        r#"{"value":"x"}"#,
        RequiredPermission::Write,
    ),
    (
        "PATCH /kv-store/v1/kv/{key}/",
        "/kv/a/1/",
        "/kv/b/",
        r#"{"ttl":60}"#,
        RequiredPermission::Write,
    ),
    (
        "PATCH /kv-store/v1/kv/{key}/",
        "/kv/a/n/",
        "/kv/n/",
        r#"{"increment":1}"#,
        RequiredPermission::ReadAndWrite,
    ),
    (
        "PATCH /kv-store/v1/kv/{key}/",
        "/kv/a/n/",
        "/kv/n/",
        r#"{"increment":1,"initial_ttl":60}"#,
        RequiredPermission::ReadAndWrite,
    ),
    (
        "PATCH /kv-store/v1/kv/",
        "/kv/?key=a/1",
        "/kv/?key=b",
        r#"{"ttl":60}"#,
        RequiredPermission::Write,
    ),
    ("DELETE /kv-store/v1/kv/{key}/", "/kv/a/2/", "/kv/c/", "", RequiredPermission::Write),
    ("DELETE /kv-store/v1/kv/", "/kv/?prefix=a/x", "/kv/?prefix=x", "", RequiredPermission::Write),
    (
        "DELETE /kv-store/v1/kv/",
        "/kv/?start=a/x&end=a/y",
        "/kv/?start=a/x&end=b",
        "",
        RequiredPermission::Write,
    ),
    ("GET /kv-store/v1/kv/", "/kv/?prefix=a/", "/kv/", "", RequiredPermission::Read),
    (
        "GET /kv-store/v1/kv/",
        "/kv/?start=a/&end=a/z",
        "/kv/?start=a/",
        "",
        RequiredPermission::Read,
    ),
    (
        "GET /kv-store/v1/kv/",
        "/kv/?prefix=a/&cursor=Z",
        "/kv/?cursor=a/",
        "",
        RequiredPermission::Read,
    ),
    (
        "GET /kv-store/v1/kv/",
        "/kv/?prefix=a/&count_only=true",
        "/kv/?count_only=true",
        "",
        RequiredPermission::Read,
    ),
    (
        "GET /kv-store/v1/kv/",
        "/kv/?prefix=a/&delimiter=/",
        "/kv/?delimiter=/",
        "",
        RequiredPermission::Read,
    ),
    (
        "GET /kv-store/v1/kv/",
        "/kv/?prefix=a/&contains=x",
        "/kv/?contains=a/",
        "",
        RequiredPermission::Read,
    ),
    ("HEAD /kv-store/v1/kv/", "/kv/?prefix=a/", "/kv/", "", RequiredPermission::Read),
    (
        "POST /kv-store/v1/kv/batch/",
        "/kv/batch/",
        "",
        r#"{"items":[{"key":"a/1","value":"x"},{"key":"a/2","check":true,"if_none_match":"*"}]}"#,
        RequiredPermission::Write,
    ),
    (
        "POST /kv-store/v1/kv/batch/",
        "",
        "/kv/batch/",
        r#"{"items":[{"key":"a/1","value":"x"},{"key":"b","check":true,"if_none_match":"*"}]}"#,
        RequiredPermission::Write,
    ),
    (
        "POST /kv-store/v1/kv/batch/",
        "/kv/batch/",
        "",
        r#"{"items":[{"key":"a/n","increment":1}]}"#,
        RequiredPermission::ReadAndWrite,
    ),
    (
        "POST /kv-store/v1/kv/batch/",
        "/kv/batch/",
        "",
        r#"{"items":[{"key":"a/n","increment":1,"initial_ttl":60}]}"#,
        RequiredPermission::ReadAndWrite,
    ),
    ("POST /kv-store/v1/calls/", "/calls/", "", r#"{"calls":[]}"#, RequiredPermission::Nothing),
    ("POST /kv-store/v1/read/", "/read/", "", r#"{"keys":["a/1"]}"#, RequiredPermission::Read),
    ("POST /kv-store/v1/read/", "", "/read/", r#"{"keys":["a/1","b"]}"#, RequiredPermission::Read),
    (
        "GET /kv-store/v1/elements/{key}/",
        "/elements/a/l/",
        "/elements/l/",
        "",
        RequiredPermission::Read,
    ),
    (
        "GET /kv-store/v1/elements/",
        "/elements/?key=a/l",
        "/elements/?key=l",
        "",
        RequiredPermission::Read,
    ),
    (
        "HEAD /kv-store/v1/elements/{key}/",
        "/elements/a/l/",
        "/elements/l/",
        "",
        RequiredPermission::Read,
    ),
    (
        "HEAD /kv-store/v1/elements/",
        "/elements/?key=a/l",
        "/elements/?key=l",
        "",
        RequiredPermission::Read,
    ),
    (
        "POST /kv-store/v1/elements/{key}/",
        "/elements/a/l/",
        "/elements/l/",
        APPEND_BODY,
        RequiredPermission::ReadAndWrite,
    ),
    (
        "POST /kv-store/v1/elements/",
        "/elements/?key=a/l",
        "/elements/?key=l",
        APPEND_BODY,
        RequiredPermission::ReadAndWrite,
    ),
    ("POST /kv-store/v1/restore/", "", "/restore/", RESTORE_BODY, RequiredPermission::Write),
    ("GET /kv-store/v1/changes/", "/changes/?prefix=a/", "/changes/", "", RequiredPermission::Read),
    (
        "HEAD /kv-store/v1/changes/",
        "/changes/?prefix=a/",
        "/changes/",
        "",
        RequiredPermission::Read,
    ),
    ("GET /kv-store/v1/export/", "/export/?prefix=a/", "/export/", "", RequiredPermission::Read),
    ("HEAD /kv-store/v1/export/", "/export/?prefix=a/", "/export/", "", RequiredPermission::Read),
    ("GET /kv-store/v1/backup/", "", "/backup/", "", RequiredPermission::Read),
    ("HEAD /kv-store/v1/backup/", "/backup/", "", "", RequiredPermission::Nothing),
    ("GET /kv-store/v1/cluster/members/", "/cluster/members/", "", "", RequiredPermission::Admin),
    ("HEAD /kv-store/v1/cluster/members/", "/cluster/members/", "", "", RequiredPermission::Admin),
    (
        "POST /kv-store/v1/cluster/members/",
        "/cluster/members/",
        "",
        r#"{"url":"http://127.0.0.1:1"}"#,
        RequiredPermission::Admin,
    ),
    (
        "POST /kv-store/v1/cluster/leader/",
        "/cluster/leader/",
        "",
        r#"{"id":"0000000000000001"}"#,
        RequiredPermission::Admin,
    ),
    (
        "GET /kv-store/v1/usage/",
        "/usage/?prefix=a/",
        "/usage/?prefix=b",
        "",
        RequiredPermission::Read,
    ),
    ("GET /kv-store/v1/slowlog/", "/slowlog/", "", "", RequiredPermission::Admin),
    (
        "HEAD /kv-store/v1/usage/",
        "/usage/?prefix=a/",
        "/usage/?prefix=b",
        "",
        RequiredPermission::Read,
    ),
    ("HEAD /kv-store/v1/slowlog/", "/slowlog/", "", "", RequiredPermission::Admin),
    ("POST /kv-store/v1/compaction/", "/compaction/", "", "", RequiredPermission::Admin),
    ("GET /kv-store/v1/compaction/", "/compaction/", "", "", RequiredPermission::Admin),
    ("HEAD /kv-store/v1/compaction/", "/compaction/", "", "", RequiredPermission::Admin),
    (
        "POST /kv-store/v1/archive/snapshot/",
        "/archive/snapshot/",
        "",
        "",
        RequiredPermission::Admin,
    ),
    (
        "DELETE /kv-store/v1/cluster/members/{id}/",
        "/cluster/members/0000000000000001/",
        "",
        "",
        RequiredPermission::Admin,
    ),
    ("GET /kv-store/v1/tokens/", "/tokens/", "", "", RequiredPermission::Admin),
    ("HEAD /kv-store/v1/tokens/", "/tokens/", "", "", RequiredPermission::Admin),
    (
        "POST /kv-store/v1/tokens/",
        "/tokens/",
        "",
        r#"{"name":"new","rights":["read"]}"#,
        RequiredPermission::Admin,
    ),
    ("DELETE /kv-store/v1/tokens/{name}/", "/tokens/new/", "", "", RequiredPermission::Admin),
    ("GET /kv-store/v1/access/", "/access/", "", "", RequiredPermission::Nothing),
    ("HEAD /kv-store/v1/access/", "/access/", "", "", RequiredPermission::Nothing),
    (
        "POST /kv-store/v1/links/",
        "/links/",
        "",
        r#"{"path":"/kv-store/v1/kv/a/"}"#,
        RequiredPermission::Nothing,
    ),
    ("GET /metrics", "/../../metrics", "", "", RequiredPermission::Metrics),
    ("HEAD /metrics", "/../../metrics", "", "", RequiredPermission::Metrics),
];

const APPEND_BODY: &str = r#"{"type":"list","elements":["x"]}"#;
const RESTORE_BODY: &str = concat!(
    r#"{"if_applied_revision":0,"items":[{"key":"a/1","value":"x","version":1,"revision":1,"#,
    r#""created_at":"2026-11-22T21:00:00.000000Z","updated_at":"2026-11-22T21:00:00.000000Z"}]}"#
);

fn is_allowed(permissions: &[&str], required: RequiredPermission) -> bool {
    let has = |permission| permissions.contains(&permission);
    match required {
        RequiredPermission::Nothing => true,
        RequiredPermission::Read => has("read"),
        RequiredPermission::Write => has("write"),
        RequiredPermission::ReadAndWrite => has("read") && has("write"),
        RequiredPermission::Admin => has("admin"),
        RequiredPermission::Metrics => has("metrics"),
    }
}

fn full_path(path: &str) -> String {
    path.strip_prefix("/../..").map_or_else(|| format!("/kv-store/v1{path}"), str::to_owned)
}

#[tokio::test]
async fn each_permission_allows_only_its_operations() {
    let server = start().await;
    for key in ["a/1", "a/2", "b", "c"] {
        assert_eq!(
            call(
                &server,
                ROOT_TOKEN,
                "PUT",
                &format!("/kv-store/v1/kv/{key}/"),
                r#"{"value":"x"}"#
            )
            .await
            .status,
            201
        );
    }
    let sets: &[&[&str]] = &[&["read"], &["write"], &["admin"], &["metrics"], &["read", "write"]];
    let mut checked = 0;
    for (number, permissions) in sets.iter().enumerate() {
        for prefixes in [&[][..], &["a/", "z"]] {
            if permissions.contains(&"admin") && !prefixes.is_empty() {
                continue;
            }
            let name = format!("t{number}{}", prefixes.len());
            let token = token(
                &server,
                json!({ "name": name, "rights": permissions, "prefixes": prefixes }),
            )
            .await;
            for (operation, within, outside, body, required) in ACCESS_CASES {
                let method = operation.split(' ').next().unwrap();
                for (path, is_outside) in [(within, false), (outside, true)]
                    .into_iter()
                    .filter(|(path, _)| !path.is_empty())
                {
                    let response = call(&server, &token, method, &full_path(path), body).await;
                    let expected =
                        is_allowed(permissions, *required) && (!is_outside || prefixes.is_empty());
                    assert_eq!(
                        response.status != 403,
                        expected,
                        "{permissions:?} {prefixes:?}: {method} {path} {body}: {}",
                        response.text()
                    );
                    assert_ne!(response.status, 401, "{method} {path}");
                    checked += 1;
                }
            }
        }
    }
    assert!(checked > 400, "only {checked} combinations were checked");
}

#[tokio::test]
async fn access_cases_cover_every_authenticated_operation() {
    let server = start().await;
    let document = server.get("/kv-store/schema/").await.json();
    for (path, methods) in document["paths"].as_object().unwrap() {
        // The Redis executor checks each command, and this crate does not include it. The binary's
        // test `over_http::permissions_and_rate_limits_apply` covers these routes.
        if path.starts_with("/kv-store/v1/redis/") {
            continue;
        }
        for (method, openapi_operation) in methods
            .as_object()
            .unwrap()
            .iter()
            .filter(|(_, openapi_operation)| openapi_operation["responses"]["401"].is_object())
        {
            let operation = format!("{} {path}", method.to_uppercase());
            assert!(
                ACCESS_CASES.iter().any(|(known, ..)| *known == operation),
                "{operation} is missing from the access test cases: {openapi_operation}"
            );
        }
    }
}

#[tokio::test]
async fn write_only_token_never_receives_values() {
    let server = start().await;
    let writer = token(&server, json!({ "name": "w", "rights": ["write"] })).await;
    let path = "/kv-store/v1/kv/a/";
    for (method, path, body) in [
        ("PUT", path, r#"{"value":{"secret":1}}"#),
        ("PATCH", path, r#"{"merge":{"more":2}}"#),
        ("POST", "/kv-store/v1/kv/batch/", r#"{"items":[{"key":"a","merge":{"x":3}}]}"#),
    ] {
        let response = call(&server, &writer, method, path, body).await;
        assert!(
            response.status < 300 && !response.text().contains("\"value\""),
            "{method}: {}",
            response.text()
        );
    }
    assert_eq!(
        call(&server, ROOT_TOKEN, "GET", path, "").await.json()["value"],
        json!({ "secret": 1, "more": 2, "x": 3 })
    );
}
