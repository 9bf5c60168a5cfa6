//! Tests for tokens with different permissions per prefix, and for `GET /access/`.

use serde_json::{Value, json};

use crate::{
    access::{ROOT_TOKEN, TOKENS, call, start, token},
    support::ApiTestServer,
};

const ACCESS: &str = "/kv-store/v1/access/";

fn grants() -> Value {
    json!([{ "rights": ["read"], "prefixes": ["team/"] }, { "rights": ["write"], "prefixes": ["team/ada/", "inbox/"] }])
}

#[tokio::test]
async fn permission_applies_only_to_the_prefixes_of_its_grant() {
    let server = start().await;
    let ada = token(&server, json!({ "name": "ada", "grants": grants() })).await;
    let (value, increment) = (r#"{"value":"x"}"#, r#"{"increment":1}"#);
    for (method, path, body, status) in [
        ("PUT", "team/ada/1/", value, 201),
        ("PUT", "team/bob/1/", value, 403),
        ("GET", "?prefix=team/", "", 200),
        ("GET", "inbox/1/", "", 403),
        ("PATCH", "team/ada/n/", increment, 201),
        ("PATCH", "inbox/n/", increment, 403),
        (
            "POST",
            "batch/",
            r#"{"items":[{"key":"inbox/1","value":1},{"key":"team/1","value":1}]}"#,
            403,
        ),
        ("DELETE", "?prefix=team/", "", 403),
        ("DELETE", "?prefix=team/ada/", "", 200),
    ] {
        let response = call(&server, &ada, method, &format!("/kv-store/v1/kv/{path}"), body).await;
        assert_eq!(response.status, status, "{method} {path}: {}", response.text());
    }
    let written = call(&server, &ada, "PUT", "/kv-store/v1/kv/inbox/1/", value).await;
    assert_eq!(
        (written.status, written.json().get("value")),
        (201, None),
        "the token cannot read this prefix, so the value should be omitted"
    );
    let listed = &call(&server, ROOT_TOKEN, "GET", TOKENS, "").await.json()["tokens"][0];
    assert_eq!(
        [&listed["rights"], &listed["prefixes"], &listed["grants"]],
        [&json!(["read"]), &json!(["team/"]), &grants()]
    );
}

#[tokio::test]
async fn forbidden_error_lists_the_allowed_prefixes() {
    let server = start().await;
    let ada = token(&server, json!({ "name": "ada", "grants": grants() })).await;
    assert_eq!(
        call(&server, &ada, "GET", "/kv-store/v1/kv/", "").await.problem(403, "forbidden")["detail"],
        r#"The token lacks the read permission for a range without a prefix; it may only read keys that start with "team/"."#
    );
    assert_eq!(
        call(&server, &ada, "DELETE", "/kv-store/v1/kv/a/", "").await.problem(403, "forbidden")["detail"],
        r#"The token lacks the write permission for "a"; it may only write keys that start with "team/ada/" or "inbox/"."#
    );
}

#[tokio::test]
async fn invalid_grant_error_points_to_the_field() {
    let (server, read) = (start().await, json!({ "rights": ["read"] }));
    for (mut body, pointer) in [
        (json!({}), "/rights"),
        (json!({ "grants": [] }), "/grants"),
        (json!({ "grants": vec![&read; 17] }), "/grants"),
        (json!({ "grants": [read], "rights": ["read"] }), "/grants"),
        (json!({ "grants": [read], "prefixes": ["a"] }), "/grants"),
        (json!({ "grants": [read, { "rights": ["fly"] }] }), "/grants/1/rights"),
        (json!({ "grants": [{ "rights": ["admin"], "prefixes": ["a"] }] }), "/grants/0/prefixes"),
        (json!({ "grants": [{ "rights": ["read"], "prefixes": [""] }] }), "/grants/0/prefixes"),
        (json!({ "grants": [{ "rights": ["read"], "prefix": "a" }] }), ""),
    ] {
        body["name"] = "a".into();
        assert_eq!(
            call(&server, ROOT_TOKEN, "POST", TOKENS, &body.to_string()).await.pointers(),
            [pointer],
            "{body}"
        );
    }
}

#[tokio::test]
async fn callers_can_read_their_permissions() {
    let server = start().await;
    let ada = token(
        &server,
        json!({ "name": "ada", "grants": grants(), "ttl": 60, "requests_per_second": 9 }),
    )
    .await;
    assert_eq!(
        call(&server, &ada, "GET", ACCESS, "").await.json(),
        json!({
            "name": "ada", "token_required": true, "grants": grants(), "expires_at": "2026-11-22T21:01:00.000000Z", "requests_per_second": 9,
        })
    );
    server.get(ACCESS).await.problem(401, "unauthorized");
    let all = json!([{ "rights": ["read", "write", "admin", "metrics"], "prefixes": [] }]);
    assert_eq!(
        call(&server, ROOT_TOKEN, "GET", ACCESS, "").await.json(),
        json!({ "name": "-", "token_required": true, "grants": all })
    );
    assert_eq!(
        ApiTestServer::start().await.get(ACCESS).await.json(),
        json!({ "name": "-", "token_required": false, "grants": all })
    );
}
