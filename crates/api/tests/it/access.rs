//! Tests for tokens, rate limits and signed URLs, and helpers for sending authenticated requests.

use serde_json::{Value, json};

use crate::support::{ApiTestConfig, ApiTestServer, RawHttpConnection, TestResponse, within};

pub(crate) const ROOT_TOKEN: &str = "the-server's-own";
pub(crate) const TOKENS: &str = "/kv-store/v1/tokens/";

pub(crate) async fn start() -> ApiTestServer {
    ApiTestServer::with(ApiTestConfig { token: Some(ROOT_TOKEN), ..ApiTestConfig::default() }).await
}

pub(crate) async fn call(
    server: &ApiTestServer,
    token: &str,
    method: &str,
    path: &str,
    body: &str,
) -> TestResponse {
    let bearer = format!("Bearer {token}");
    let mut headers = vec![("Authorization", &*bearer)];
    if !body.is_empty() {
        headers.push(("Content-Type", "application/json"));
    }
    server.call(method, path, &headers, body.as_bytes()).await
}

pub(crate) async fn token(server: &ApiTestServer, body: Value) -> String {
    let created = call(server, ROOT_TOKEN, "POST", TOKENS, &body.to_string()).await;
    assert_eq!(created.status, 201, "{}", created.text());
    created.json()["token"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn token_secret_is_shown_once_and_hidden_from_key_listings() {
    let server = start().await;
    let secret = token(&server, json!({ "name": "a", "rights": ["read"], "ttl": 60 })).await;
    let listed = call(&server, ROOT_TOKEN, "GET", TOKENS, "").await;
    assert_eq!(listed.json()["tokens"][0]["name"], "a");
    assert!(!listed.text().contains(&secret[4..]));
    for path in ["", "?reverse=true", "?count_only=true", "?delimiter=/", "?end=b"] {
        assert_eq!(
            call(&server, ROOT_TOKEN, "GET", &format!("/kv-store/v1/kv/{path}"), "").await.json()["count"],
            0,
            "{path}"
        );
    }
    assert_eq!(
        call(&server, ROOT_TOKEN, "DELETE", "/kv-store/v1/kv/?start=%01", "").await.status,
        200
    );
    let twice =
        call(&server, ROOT_TOKEN, "POST", TOKENS, r#"{"name":"a","rights":["read"]}"#).await;
    twice.problem(409, "tokens-do-not-fit");
    server.clock.advance(std::time::Duration::from_secs(61));
    within(async {
        while call(&server, &secret, "GET", "/kv-store/v1/kv/", "").await.status != 401 {}
    })
    .await;
}

#[tokio::test]
async fn invalid_or_revoked_token_is_rejected() {
    let server = start().await;
    let secret = token(&server, json!({ "name": "a", "rights": ["read"] })).await;
    let get = |token: String| {
        let server = &server;
        async move { call(server, &token, "GET", "/kv-store/v1/kv/a/", "").await }
    };
    get(secret.clone()).await.problem(404, "key-not-found");
    for wrong in ["", "x", &secret[1..], &format!("{secret}0")] {
        get(wrong.to_owned()).await.problem(401, "unauthorized");
    }
    let mut connection = server.connect().await;
    let request = format!(
        "GET /kv-store/v1/kv/a/ HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {secret}\r\n\
         \r\n"
    );
    connection.send(request.as_bytes()).await;
    assert_eq!(connection.response("GET").await.status, 404);
    assert_eq!(call(&server, ROOT_TOKEN, "DELETE", "/kv-store/v1/tokens/a/", "").await.status, 204);
    connection.send(request.as_bytes()).await;
    assert_eq!(
        connection.response("GET").await.status,
        401,
        "revocation should also invalidate the token cached by the connection"
    );
    call(&server, ROOT_TOKEN, "DELETE", "/kv-store/v1/tokens/a/", "")
        .await
        .problem(404, "token-not-found");
}

#[tokio::test]
async fn creating_a_token_requires_a_root_token() {
    let server = ApiTestServer::start().await;
    server
        .post_json(TOKENS, r#"{"name":"a","rights":["read"]}"#)
        .await
        .problem(409, "tokens-do-not-fit");
}

#[tokio::test]
async fn requests_over_the_rate_limit_are_rejected() {
    let server = start().await;
    let secret =
        token(&server, json!({ "name": "a", "rights": ["read"], "requests_per_second": 2 })).await;
    let requests = [0; 4].map(|_| call(&server, &secret, "GET", "/kv-store/v1/kv/a/", ""));
    let mut limited = 0;
    for request in requests {
        let response = request.await;
        if response.status == 429 {
            response.problem(429, "rate-limited");
            assert!(
                response.header("retry-after").is_some() && response.header("ratelimit").is_some()
            );
            limited += 1;
        }
    }
    assert!(limited > 0, "four requests should exceed a limit of two per second");
}

#[tokio::test]
async fn signed_url_allows_only_its_target_and_expires() {
    let server = start().await;
    call(&server, ROOT_TOKEN, "PUT", "/kv-store/v1/kv/a/1/", r#"{"value":"x"}"#).await;
    let secret =
        token(&server, json!({ "name": "t", "rights": ["read"], "prefixes": ["a/"] })).await;
    let link = |token: String, path: &'static str| {
        let server = &server;
        async move {
            let response = call(
                server,
                &token,
                "POST",
                "/kv-store/v1/links/",
                &json!({ "path": path, "ttl": 60 }).to_string(),
            )
            .await;
            response.json()["url"].as_str().unwrap().to_owned()
        }
    };
    let (page, value) = (
        link(secret.clone(), "/kv-store/v1/kv/?prefix=a/").await,
        link(secret.clone(), "/kv-store/v1/kv/a/1/").await,
    );
    assert_eq!(server.get(&page).await.json()["count"], 1);
    assert_eq!(server.get(&value).await.json()["value"], "x");
    assert_eq!(server.call("HEAD", &value, &[], b"").await.status, 200);
    for other in [
        page.replace("prefix=a/", "prefix=a"),
        value.replace("a/1", "a/2"),
        format!("{page}0"),
        page.replace("&link", "&limit=1&link"),
    ] {
        server.get(&other).await.problem(401, "unauthorized");
    }
    server.call("DELETE", &value, &[], b"").await.problem(401, "unauthorized");
    let outside = link(secret, "/kv-store/v1/kv/").await;
    server.get(&outside).await.problem(403, "forbidden");
    let root_url = link(ROOT_TOKEN.to_owned(), "/kv-store/v1/kv/").await;
    assert_eq!(server.get(&root_url).await.json()["count"], 1);
    server.clock.advance(std::time::Duration::from_secs(61));
    server.get(&root_url).await.problem(401, "unauthorized");
    let after = link(ROOT_TOKEN.to_owned(), "/kv-store/v1/kv/a/1/").await;
    assert_eq!(server.get(&after).await.status, 200);
    let mut pointers = call(
        &server,
        ROOT_TOKEN,
        "POST",
        "/kv-store/v1/links/",
        r#"{"path":"http://evil.example/","ttl":0}"#,
    )
    .await
    .pointers();
    pointers.sort();
    assert_eq!(pointers, ["/path", "/ttl"]);
}

/// Opens a connection and sends only the request headers, so that the server is waiting for the
/// body.
async fn send_headers_only(
    server: &ApiTestServer,
    token: &str,
    request: &str,
    length: usize,
) -> RawHttpConnection {
    let mut connection = server.connect().await;
    let headers = format!(
        "{request} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\nExpect: \
         100-continue\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n"
    );
    connection.send(headers.as_bytes()).await;
    assert_eq!(connection.line().await, "HTTP/1.1 100 Continue");
    assert_eq!(connection.line().await, "");
    connection
}

#[tokio::test]
async fn write_is_rejected_if_token_is_revoked_before_body_arrives() {
    let server = start().await;
    let secret = token(&server, json!({ "name": "a", "rights": ["write"] })).await;
    let mut connection = send_headers_only(&server, &secret, "PUT /kv-store/v1/kv/late/", 13).await;
    assert_eq!(call(&server, ROOT_TOKEN, "DELETE", "/kv-store/v1/tokens/a/", "").await.status, 204);
    connection.send(br#"{"value":"x"}"#).await;
    connection.response("PUT").await.problem(401, "unauthorized");
}

#[tokio::test]
async fn pending_bodies_do_not_block_other_requests() {
    let server = start().await;
    let (_one, _other) = (
        send_headers_only(&server, ROOT_TOKEN, "POST /kv-store/v1/links/", 100).await,
        send_headers_only(&server, ROOT_TOKEN, "POST /kv-store/v1/tokens/", 100).await,
    );
    assert_eq!(
        call(&server, ROOT_TOKEN, "PUT", "/kv-store/v1/kv/a/", r#"{"value":"x"}"#).await.status,
        201
    );
}

#[tokio::test]
async fn key_may_contain_the_signature_parameter() {
    let server = ApiTestServer::start().await;
    let path = "/kv-store/v1/kv/a&link=b/";
    assert_eq!(server.put_json(path, r#"{"value":"x"}"#).await.status, 201);
    assert_eq!(server.get(path).await.json()["key"], "a&link=b");
}

#[tokio::test]
async fn request_counts_once_toward_the_rate_limit() {
    let server = start().await;
    let secret =
        token(&server, json!({ "name": "a", "rights": ["write"], "requests_per_second": 1 })).await;
    call(&server, &secret, "PUT", "/kv-store/v1/kv/a/", r#"{"value":"#)
        .await
        .problem(400, "bad-json");
}

#[tokio::test]
async fn token_needs_a_valid_name_and_lifetime() {
    let server = start().await;
    for (name, ttl, pointer) in
        [("", 60, "/name"), ("a b", 60, "/name"), (&*"n".repeat(65), 60, "/name"), ("a", 0, "/ttl")]
    {
        let body = json!({ "name": name, "rights": ["read"], "ttl": ttl }).to_string();
        let rejected = call(&server, ROOT_TOKEN, "POST", TOKENS, &body).await;
        rejected.problem(400, "bad-body");
        assert_eq!(rejected.pointers(), [pointer], "{body}");
    }
}

#[tokio::test]
async fn created_and_listed_token_has_its_expiry_and_rate_limit() {
    let server = start().await;
    let body = r#"{"name": "a", "rights": ["read"], "ttl": 60, "requests_per_second": 9}"#;
    let created = call(&server, ROOT_TOKEN, "POST", TOKENS, body).await.json();
    let listed = call(&server, ROOT_TOKEN, "GET", TOKENS, "").await.json();
    for described in [&created, &listed["tokens"][0]] {
        assert_eq!(described["expires_at"], "2026-11-22T21:01:00.000000Z", "{described}");
        assert_eq!(described["requests_per_second"], 9, "{described}");
    }
}

#[tokio::test]
async fn leader_probe_needs_no_token() {
    let server = start().await;
    let probe = server.get("/kv-store/v1/health/leader/").await;
    assert_eq!((probe.status, probe.text().as_str()), (200, "leader\n"));
}
