//! Tests `POST /calls/`. Most tests compare a call in a list with the same request on its own.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use futures_util::future::select_all;
use kvstore_api::ApiOptions;
use kvstore_service::ServiceLimits;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::{
    access::{self, ROOT_TOKEN},
    support::{ApiTestConfig, ApiTestServer, StoreMode, TestResponse, request, within},
};

const CALLS: &str = "/kv-store/v1/calls/";
const JSON: (&str, &str) = ("Content-Type", "application/json");
/// These describe the HTTP message instead of the result.
const MESSAGE_HEADERS: [&str; 4] = ["connection", "content-length", "date", "transfer-encoding"];

type Headers<'a> = &'a [(&'a str, &'a str)];

fn put(key: &str) -> Value {
    json!({ "method": "PUT", "path": format!("/kv-store/v1/kv/{key}/"), "body": { "value": 1 } })
}

fn get(path: &str) -> Value {
    json!({ "method": "GET", "path": format!("/kv-store/v1/{path}") })
}

async fn send(server: &ApiTestServer, headers: &[(&str, &str)], calls: &[Value]) -> TestResponse {
    server.call("POST", CALLS, headers, json!({ "calls": calls }).to_string().as_bytes()).await
}

async fn send_as(server: &ApiTestServer, token: &str, calls: &[Value]) -> TestResponse {
    send(server, &[("Authorization", &format!("Bearer {token}"))], calls).await
}

#[track_caller]
fn statuses(response: &TestResponse) -> Vec<u64> {
    assert_eq!(response.status, 200, "{}", response.text());
    let results = response.json()["responses"].as_array().unwrap().clone();
    results.iter().map(|result| result["status"].as_u64().unwrap()).collect()
}

/// One request, which can be sent either way.
struct Exchange<'a> {
    request: &'a str,
    headers: Headers<'a>,
    body: &'a [u8],
}

impl Exchange<'_> {
    fn method_and_path(&self) -> (&str, String) {
        let (method, path) = self.request.split_once(' ').unwrap();
        (method, format!("/kv-store/v1/{path}"))
    }

    /// Returns the response in the form of a call's result.
    async fn send_alone(&self, server: &ApiTestServer) -> Value {
        let (method, path) = self.method_and_path();
        let headers = [self.headers, &[("X-Request-Id", "1")]].concat();
        let response = server.call(method, &path, &headers, self.body).await;

        let headers: BTreeMap<_, _> = response.headers.iter().cloned().collect();
        let mut result = json!({ "status": response.status, "headers": headers });
        if response.body.is_empty() {
            return without_message_headers(result);
        }

        if response.header("accept-ranges").is_some() {
            result["encoding"] = json!("base64");
            result["body"] = json!(STANDARD.encode(&response.body));
        } else {
            result["body"] = response.json();
        }
        without_message_headers(result)
    }

    async fn send_in_list(&self, server: &ApiTestServer) -> Value {
        let (method, path) = self.method_and_path();
        let headers = json!(self.headers.iter().copied().collect::<BTreeMap<_, _>>());
        let body = match std::str::from_utf8(self.body) {
            Ok("") => String::new(),
            Ok(text) if serde_json::from_str::<Value>(text).is_ok() => format!(r#","body":{text}"#),
            _ => format!(r#","encoding":"base64","body":"{}""#, STANDARD.encode(self.body)),
        };

        let list = format!(
            r#"{{"calls":[{{"method":"{method}","path":"{path}","headers":{headers}{body}}}]}}"#
        );
        let response = server.call("POST", CALLS, &[("X-Request-Id", "1")], list.as_bytes()).await;
        assert_eq!(response.status, 200, "{}", response.text());
        without_message_headers(response.json()["responses"][0].take())
    }
}

fn without_message_headers(mut result: Value) -> Value {
    let headers = result["headers"].as_object_mut().unwrap();
    headers.retain(|name, _| !MESSAGE_HEADERS.contains(&name.as_str()));
    result
}

#[tokio::test]
async fn a_call_has_the_result_of_its_own_request() {
    let large: Vec<u8> = (0..200_001).map(|number| (number % 251) as u8).collect();
    let long_text = json!({ "value": "\"é".repeat(40_000) }).to_string();
    let past_limit = json!({ "value": "x".repeat(300_000) }).to_string();
    let first_etag = format!("\"{}\"", crate::support::FIRST_REVISION);
    let cases: &[(&str, Headers, &[u8], u16)] = &[
        ("PUT kv/a/", &[JSON], br#"{ "value": {"n" : 1.50}, "ttl": 60 }"#, 201),
        ("PUT kv/a/", &[JSON, ("If-None-Match", "*")], br#"{"value":1}"#, 412),
        ("GET kv/a/", &[], b"", 200),
        ("GET kv/a/?raw=true", &[], b"", 200),
        ("GET kv/a/?raw=true", &[("Range", "bytes=0-2")], b"", 206),
        ("GET kv/a/", &[("If-None-Match", &first_etag)], b"", 304),
        ("HEAD kv/a/", &[], b"", 200),
        ("HEAD kv/none/", &[], b"", 404),
        ("PATCH kv/a/", &[JSON, ("Prefer", "return=minimal")], br#"{"merge":{"m":2}}"#, 200),
        ("PATCH kv/a/", &[JSON], br#"{"increment":1}"#, 409),
        ("PUT kv/?key=a%2F..%2Fb&raw=true", &[("Content-Type", "image/png")], b"\xff\0", 201),
        ("GET kv/?key=a%2F..%2Fb", &[("Accept", "image/png")], b"", 200),
        ("PUT kv/empty/", &[], b"", 201),
        ("GET kv/empty/?raw=true", &[], b"", 200),
        ("PUT kv/large/", &[], &large, 201),
        ("GET kv/large/", &[], b"", 200),
        ("GET kv/large/?raw=true", &[], b"", 200),
        ("PUT kv/text/", &[JSON], long_text.as_bytes(), 201),
        ("PUT kv/text/", &[JSON], past_limit.as_bytes(), 413),
        ("PUT kv/a/", &[JSON], b"{", 400),
        ("GET kv/", &[], b"", 200),
        ("POST read/", &[JSON], br#"{"keys":["a","none"]}"#, 200),
        ("POST kv/batch/", &[JSON], br#"{"items":[{"key":"n","increment":1}]}"#, 200),
        ("POST elements/l/", &[JSON], br#"{"type":"list","elements":["x"]}"#, 200),
        ("GET elements/l/", &[], b"", 200),
        ("DELETE kv/a/", &[], b"", 204),
        ("DELETE kv/?prefix=t", &[], b"", 200),
        ("GET nothing/", &[], b"", 404),
        ("GET read/", &[], b"", 405),
    ];

    let start = || {
        let limits = ServiceLimits { value_bytes_max: 250_000, ..ServiceLimits::default() };
        ApiTestServer::with(ApiTestConfig { limits, ..ApiTestConfig::default() })
    };
    let direct = start().await;
    let listed = start().await;
    for &(request, headers, body, status) in cases {
        let exchange = Exchange { request, headers, body };
        let alone = exchange.send_alone(&direct).await;
        assert_eq!(alone["status"], status, "{request}");
        assert_eq!(exchange.send_in_list(&listed).await, alone, "{request}");
    }
    assert_eq!(listed.list_all().await, direct.list_all().await);
}

#[tokio::test]
async fn a_retry_is_recognized_whichever_way_it_is_sent() {
    let server = ApiTestServer::start().await;
    let cases: [(&str, &[u8]); 4] = [
        ("PUT kv/a/", br#"{ "value": [1.0,  "\u0061"] }"#),
        ("PATCH kv/n/", br#"{"increment": 1}"#),
        ("POST kv/batch/", br#"{"items": [{"key": "n", "increment": 1}]}"#),
        ("POST elements/l/", br#"{"type": "list", "elements": ["x"]}"#),
    ];
    for (number, (request, body)) in cases.into_iter().enumerate() {
        let key = format!("list-first-{number}");
        let exchange = Exchange { request, headers: &[JSON, ("Idempotency-Key", &key)], body };
        exchange.send_in_list(&server).await;
        let retry = exchange.send_alone(&server).await;
        assert_eq!(retry["headers"]["idempotency-replayed"], "true", "{request}: {retry}");

        let key = format!("alone-first-{number}");
        let exchange = Exchange { request, headers: &[JSON, ("Idempotency-Key", &key)], body };
        exchange.send_alone(&server).await;
        let retry = exchange.send_in_list(&server).await;
        assert_eq!(retry["headers"]["idempotency-replayed"], "true", "{request}: {retry}");
    }
}

#[tokio::test]
async fn only_ordinary_operations_run_in_a_list() {
    let server = access::start().await;
    let body = r#"{"path":"/kv-store/v1/kv/a/"}"#;
    let link = access::call(&server, ROOT_TOKEN, "POST", "/kv-store/v1/links/", body).await.json();
    let mut refused = vec![json!({ "method": "GET", "path": link["url"] })];

    let document = server.get("/kv-store/schema/").await.json();
    let is_ordinary = |path: &str| {
        let rest = path.strip_prefix("/kv-store/v1/").unwrap_or_default();
        ["kv/", "elements/", "read/", "redis/"].iter().any(|start| rest.starts_with(start))
    };
    for (path, methods) in document["paths"].as_object().unwrap() {
        if is_ordinary(path) || path.ends_with("{file}") {
            continue;
        }
        let path = path.replace(['{', '}'], "");
        let methods = methods.as_object().unwrap().keys().filter(|method| *method != "head");
        refused.extend(methods.map(|name| json!({ "method": name.to_uppercase(), "path": path })));
    }
    assert!(refused.len() > 25, "only {} operations were found", refused.len());

    for call in refused {
        let response = send_as(&server, ROOT_TOKEN, &[call.clone(), get("kv/")]).await;
        assert_eq!(statuses(&response), [400, 200], "{call}");
        assert!(response.text().contains("as its own request"), "{call}: {}", response.text());
    }
}

#[tokio::test]
async fn an_invalid_list_runs_no_call() {
    let server = ApiTestServer::start().await;
    let with = |field: &str, value: Value| {
        let mut call = put("b");
        call[field] = value;
        call
    };
    for (call, pointer) in [
        (json!([]), ""),
        (json!({ "path": "/" }), "/method"),
        (with("method", json!("get")), "/method"),
        (with("method", json!("CONNECT")), "/method"),
        (with("path", json!("kv/a/")), "/path"),
        (with("path", json!("http://localhost/kv-store/v1/kv/a/")), "/path"),
        (with("path", json!("/kv-store/v1/kv/a b/")), "/path"),
        (with("path", json!("/kv-store/v1/kv/a#b/")), "/path"),
        (with("path", json!("/".repeat(40_000))), ""),
        (with("headers", json!({ "If-Match": 1 })), "/headers"),
        (with("headers", json!({ "Prefer": "a\r\nHost: b" })), "/headers/Prefer"),
        (with("headers", json!({ "Authorization": "Bearer a" })), "/headers/Authorization"),
        (with("headers", json!({ "host": "localhost" })), "/headers/host"),
        (with("headers", json!({ "Origin": "http://localhost" })), "/headers/Origin"),
        (with("headers", json!({ "Sec-Fetch-Site": "none" })), "/headers/Sec-Fetch-Site"),
        (with("headers", json!({ "Content-Length": "1" })), "/headers/Content-Length"),
        (with("encoding", json!("base64")), "/body"),
        (with("encoding", json!("hex")), "/encoding"),
        (with("query", json!("a")), "/query"),
    ] {
        let response = send(&server, &[], &[put("a"), call]).await;
        response.problem(400, "bad-body");
        assert_eq!(response.pointers(), [format!("/calls/1{pointer}")]);
    }

    send(&server, &[], &vec![put("a"); 129]).await.problem(400, "bad-body");
    send(&server, &[("Idempotency-Key", "a")], &[put("a")]).await.problem(400, "bad-request");
    send(&server, &[("If-Match", "*")], &[put("a")]).await.problem(400, "bad-condition");
    let large = with("body", json!("x".repeat(4 << 20)));
    send(&server, &[], &[put("a"), large]).await.problem(413, "too-large");
    assert_eq!(server.list_all().await["count"], 0);

    assert!(statuses(&send(&server, &[], &[]).await).is_empty());
    assert_eq!(statuses(&send(&server, &[], &vec![get("kv/"); 128]).await), [200; 128]);
}

#[tokio::test]
async fn each_call_has_the_permissions_and_the_rate_limit_of_the_outer_token() {
    let server = access::start().await;
    let calls = [put("a"), put("b"), get("kv/a0/"), get("kv/b0/")];
    send(&server, &[], &calls).await.problem(401, "unauthorized");

    for (right, expected) in [("read", [403, 403, 404, 403]), ("write", [201, 403, 403, 403])] {
        let rights = json!({ "name": right, "rights": [right], "prefixes": ["a"] });
        let token = access::token(&server, rights).await;
        assert_eq!(statuses(&send_as(&server, &token, &calls).await), expected);
    }

    let token = limited_token(&server, "slow").await;
    let results = statuses(&send_as(&server, &token, &vec![get("kv/"); 100]).await);
    assert_eq!(results[0], 200, "the list has paid for its first call");
    assert!(results.contains(&429), "{results:?}");
}

/// Returns a token that may send one request per second.
async fn limited_token(server: &ApiTestServer, name: &str) -> String {
    let rights = json!({ "name": name, "rights": ["read"], "requests_per_second": 1 });
    access::token(server, rights).await
}

#[tokio::test]
async fn every_list_counts_toward_the_rate_limit_before_its_body_is_read() {
    let server = access::start().await;
    let lists = [vec![], vec![get("kv/")], vec![get("kv/"); 129], vec![get("tokens/")]];

    for (index, calls) in lists.iter().enumerate() {
        let token = limited_token(&server, &format!("token-{index}")).await;
        within(async { while send_as(&server, &token, calls).await.status != 429 {} }).await;
    }

    // The token gets its capacity back after a second, so the server may also wait for this body.
    let token = limited_token(&server, "without-body").await;
    let authorization = format!("Bearer {token}");
    let mut head = request("POST", CALLS, &[("Authorization", &authorization)], b"{}");
    head.truncate(head.len() - 2);
    let mut connections = Vec::new();
    for _ in 0..3 {
        let mut connection = server.connect().await;
        connection.send(&head).await;
        connections.push(Box::pin(async move { connection.response("POST").await }));
    }
    select_all(connections).await.0.problem(429, "rate-limited");
}

#[tokio::test]
async fn a_lower_limit_for_bodies_covers_the_list() {
    let limits = ServiceLimits { body_bytes_max: 1_000, ..ServiceLimits::default() };
    let server = ApiTestServer::with(ApiTestConfig { limits, ..ApiTestConfig::default() }).await;

    let problem = send(&server, &[], &vec![put("a"); 20]).await.problem(413, "too-large");
    assert!(problem["detail"].to_string().contains("max_body_bytes"), "{problem}");
    assert_eq!(statuses(&send(&server, &[], &[put("a")]).await), [201]);
}

#[tokio::test]
async fn the_calls_beyond_the_limit_on_requests_are_rejected_before_any_call_runs() {
    let limits = ServiceLimits { requests_max: 3, ..ServiceLimits::default() };
    let server = ApiTestServer::with(ApiTestConfig { limits, ..ApiTestConfig::default() }).await;

    let results = statuses(&send(&server, &[], &vec![get("kv/a/"); 5]).await);
    assert_eq!(results, [404, 404, 404, 503, 503]);
}

/// The scheduler of a runtime with several workers runs the newest task first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_begin_in_the_order_of_the_list() {
    let server = ApiTestServer::start().await;
    let delete = json!({ "method": "DELETE", "path": "/kv-store/v1/kv/a/" });

    for length in [1, 2, 24, 127] {
        for _ in 0..10 {
            let calls = [vec![put("a"); length], vec![delete.clone()]].concat();
            let expected = [vec![201], vec![200; length - 1], vec![204]].concat();
            assert_eq!(statuses(&send(&server, &[], &calls).await), expected);
        }
    }
}

#[tokio::test]
async fn the_host_and_the_origin_of_the_list_apply() {
    let api = ApiOptions { cors_origins: vec!["https://app.example".into()], ..Default::default() };
    let server = ApiTestServer::with(ApiTestConfig { api, ..ApiTestConfig::default() }).await;

    send(&server, &[("Host", "other.example")], &[put("a")]).await.problem(421, "wrong-host");
    let foreign = [("Origin", "https://other.example")];
    send(&server, &foreign, &[put("a")]).await.problem(403, "cross-origin");
    let allowed = [("Origin", "https://app.example"), ("Sec-Fetch-Site", "cross-site")];
    assert_eq!(statuses(&send(&server, &allowed, &[put("a")]).await), [201]);
}

#[tokio::test]
async fn calls_run_concurrently_and_the_list_itself_takes_no_place_of_a_request() {
    let limits = ServiceLimits { requests_max: 3, ..ServiceLimits::default() };
    let server = ApiTestServer::with(ApiTestConfig { limits, ..ApiTestConfig::default() }).await;
    let resume = CancellationToken::new();
    server.store.set(StoreMode::Waits(resume.clone()));

    let mut connection = server.connect().await;
    let list = json!({ "calls": vec![put("a"); 3] }).to_string();
    connection.send(&request("POST", CALLS, &[], list.as_bytes())).await;

    // This request fails without the store, so it shows whether all three places are taken.
    within(async { while server.get("/kv-store/v1/kv/?unknown").await.status != 503 {} }).await;
    resume.cancel();

    let mut results = statuses(&connection.response("POST").await);
    results.sort_unstable();
    assert_eq!(results, [200, 200, 201]);
}

#[tokio::test]
async fn a_failure_of_the_list_tells_whether_its_calls_have_run() {
    let config = ApiTestConfig { budget: 1 << 20, ..ApiTestConfig::default() };
    let server = ApiTestServer::with(config).await;
    assert_eq!(server.put("/kv-store/v1/kv/large/", &"\u{1}".repeat(4_000)).await.status, 201);
    let calls = [vec![put("a")], vec![get("kv/large/"); 127]].concat();

    let taken = server.budget.reserve(900 << 10).unwrap();
    let problem = send(&server, &[], &calls).await.problem(503, "overloaded");
    assert_eq!(problem["outcome"], "not_applied");
    assert_eq!(server.get("/kv-store/v1/kv/a/").await.status, 404);
    drop(taken);

    // Each control character of the value takes six bytes in a response.
    let problem = send(&server, &[], &calls).await.problem(504, "outcome-unknown");
    assert_eq!(problem["outcome"], "unknown");
    assert_eq!(server.get("/kv-store/v1/kv/a/").await.status, 200);
}

#[tokio::test]
async fn the_endpoint_can_be_turned_off() {
    let api = ApiOptions { accepts_calls: false, ..ApiOptions::default() };
    let server = ApiTestServer::with(ApiTestConfig { api, ..ApiTestConfig::default() }).await;

    send(&server, &[], &[put("a")]).await.problem(404, "unknown-path");
    assert_eq!(server.list_all().await["count"], 0);
}

#[tokio::test]
async fn the_caches_make_room_for_the_connection_of_a_list() {
    let server = ApiTestServer::start().await;
    let before = server.budget.separately_used();

    let mut connection = server.connect().await;
    connection.send(&request("POST", CALLS, &[], br#"{"calls":[]}"#)).await;
    assert_eq!(connection.response("POST").await.status, 200);
    assert!(server.budget.separately_used() >= before + (36 << 10));

    drop(connection);
    within(async {
        while server.budget.separately_used() > before {
            tokio::task::yield_now().await;
        }
    })
    .await;
}
