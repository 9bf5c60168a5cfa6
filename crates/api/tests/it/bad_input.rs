//! Tests that invalid requests are rejected with the correct problem and change nothing.

use kvstore_service::ServiceLimits;
use serde_json::json;

use crate::support::{ApiTestConfig, ApiTestServer, request};

const A: &str = "/kv-store/v1/kv/a/";

#[tokio::test]
async fn invalid_keys_are_rejected_by_every_method() {
    let server = ApiTestServer::start().await;
    server.put(A, "kept").await;
    let before = server.list_all().await;
    let long = "k".repeat(256);
    let long_in_bytes = "%C3%A9".repeat(256);
    let keys = [
        "/",
        "%00",
        "a%00b/",
        "%zz/",
        "%",
        "%4",
        "a%4",
        "%ff/",
        "%C3%28",
        "%ED%A0%80",
        "?key=",
        "?key=%zz",
        "?key=%ff",
        &long,
        &long_in_bytes,
        "?key=%00",
    ];
    for key in keys {
        for method in ["GET", "HEAD", "PUT", "PATCH", "DELETE"] {
            let response = server.call(method, &format!("/kv-store/v1/kv/{key}"), &[], b"").await;
            assert_eq!(response.status, 400, "{method} {key}: {}", response.text());
            if method != "HEAD" {
                let slug = if key.starts_with("?key=%zz") || key.starts_with("?key=%ff") {
                    "bad-query"
                } else {
                    "bad-key"
                };
                response.problem(400, slug);
            }
        }
    }
    for (method, slug) in [("PUT", "bad-key"), ("PATCH", "bad-key"), ("DELETE", "bad-query")] {
        server.call(method, "/kv-store/v1/kv/", &[], b"x").await.problem(400, slug);
        server.call(method, "/kv-store/v1/kv", &[], b"x").await.problem(400, slug);
    }
    assert_eq!(server.list_all().await, before);
}

#[tokio::test]
async fn invalid_json_is_rejected_with_line_and_column() {
    let server = ApiTestServer::start().await;
    server.put(A, "kept").await;
    let before = server.list_all().await;
    let deep = "[".repeat(10_000);
    let deep_closed = format!("{{\"value\": {}{}}}", "[".repeat(10_000), "]".repeat(10_000));
    for (body, slug) in [
        ("", "bad-json"),
        ("   ", "bad-json"),
        ("{\"value\": \"x\"", "bad-json"),
        ("{\"value\": \"x", "bad-json"),
        ("{\"value\": \"x\"} trailing", "bad-json"),
        ("{\"value\": \"x\"}{}", "bad-json"),
        ("{\"value\": \"\\ud800\"}", "bad-json"),
        ("{\"value\": \"\\udc00\\ud800\"}", "bad-json"),
        ("{\"value\": \"a\nb\"}", "bad-json"),
        ("{'value': 1}", "bad-json"),
        ("{\"value\": NaN}", "bad-json"),
        (&deep, "bad-json"),
        ("[]", "bad-body"),
        ("\"x\"", "bad-body"),
        ("null", "bad-body"),
        ("5", "bad-body"),
        ("{}", "bad-body"),
        (&deep_closed, "bad-body"),
        ("{\"value\": \"x\", \"value\": \"y\"}", "bad-body"),
        ("{\"value\": \"x\", \"val\\u0075e\": \"y\"}", "bad-body"),
        ("{\"value\": \"x\", \"key\": \"b\"}", "bad-body"),
        ("{\"value\": \"x\", \"ttl\": 0}", "bad-body"),
        ("{\"value\": \"x\", \"ttl\": -5}", "bad-body"),
        ("{\"value\": \"x\", \"ttl\": 315360001}", "bad-body"),
        ("{\"value\": \"x\", \"ttl\": \"5\"}", "bad-body"),
        ("{\"value\": \"x\", \"ttl\": 1e2}", "bad-body"),
        ("{\"value\": \"x\", \"encoding\": \"hex\"}", "bad-body"),
        ("{\"value\": \"x\", \"encoding\": null}", "bad-body"),
        ("{\"value\": \"*\", \"encoding\": \"base64\"}", "bad-body"),
        ("{\"value\": \"AA\", \"encoding\": \"base64\"}", "bad-body"),
    ] {
        let response = server.put_json(A, body).await;
        let problem = response.problem(400, slug);
        let detail = problem["detail"].as_str().unwrap();
        let excerpt: String = body.chars().take(60).collect();
        if slug == "bad-json" {
            assert!(
                detail.contains(" line ") && detail.contains(" column "),
                "{excerpt}: {detail}"
            );
        } else {
            assert!(!response.pointers().is_empty(), "{excerpt}: {problem}");
        }
        assert!(detail.len() < 400, "{excerpt}: the detail should not echo the body");
    }
    let response = server
        .call("PUT", A, &[("Content-Type", "application/json")], b"{\"value\":\n \"\xff\"}")
        .await;
    let problem = response.problem(400, "bad-json");
    assert!(problem["detail"].as_str().unwrap().contains("line 2 column 3"), "{problem}");
    let many = server
        .put_json(A, &json!({"value": 1, "ttl": "x", "encoding": 5, "b": 1, "c": 2}).to_string())
        .await;
    many.problem(400, "bad-body");
    assert_eq!(many.pointers().len(), 4, "{}", many.text());
    assert_eq!(server.list_all().await, before);
}

#[tokio::test]
async fn invalid_single_key_parameters_are_rejected() {
    let server = ApiTestServer::start().await;
    server.put(A, "kept").await;
    let before = server.list_all().await;
    for (method, query) in [
        ("GET", "raw=1"),
        ("GET", "raw"),
        ("GET", "consistency="),
        ("GET", "consistency=eventual"),
        ("GET", "ttl=5"),
        ("GET", "key=a"),
        ("GET", "raw=true&raw=true"),
        ("PUT", "ttl=0"),
        ("PUT", "ttl=abc"),
        ("PUT", "ttl=-1"),
        ("PUT", "ttl="),
        ("PUT", "ttl=%2B5"),
        ("PUT", "ttl=315360001"),
        ("PUT", "raw=yes"),
        ("PUT", "key=b"),
        ("DELETE", "ttl=5"),
        ("DELETE", "x"),
    ] {
        server.call(method, &format!("{A}?{query}"), &[], b"x").await.problem(400, "bad-query");
    }
    let both = server.put_json(&format!("{A}?ttl=5"), r#"{"value": "x"}"#).await;
    both.problem(400, "bad-query");
    for key in ["", " ", "a b", "é", &"x".repeat(256)] {
        server.call("PUT", A, &[("Idempotency-Key", key)], b"x").await.problem(400, "bad-request");
    }
    server
        .call("PUT", A, &[("Idempotency-Key", "a"), ("Idempotency-Key", "a")], b"x")
        .await
        .problem(400, "bad-request");
    server
        .call("PUT", A, &[("Content-Range", "bytes 0-0/2")], b"x")
        .await
        .problem(400, "bad-request");
    let encoded = server.call("PUT", A, &[("Content-Encoding", "gzip")], b"x").await;
    encoded.problem(415, "unsupported-media-type");
    assert_eq!(
        encoded.header("accept-encoding"),
        Some("identity"),
        "the response should list the accepted encoding (RFC 9110, 15.5.16)"
    );
    assert_eq!(server.list_all().await, before);
}

#[tokio::test]
async fn commonly_guessed_paths_name_the_right_one() {
    let server = ApiTestServer::start().await;
    for (guess, path) in [
        ("/health", "/readyz"),
        ("/healthz", "/readyz"),
        ("/kv-store/health/", "/readyz"),
        ("/admin/", "/kv-store/admin/"),
        ("/openapi.json", "/kv-store/schema/"),
    ] {
        let problem = server.get(guess).await.problem(404, "unknown-path");
        assert!(problem["detail"].as_str().unwrap().contains(path), "{problem}");
        assert_eq!(server.get(path).await.status, 200, "{path}");
    }
}

#[tokio::test]
async fn unknown_paths_and_methods_are_rejected() {
    let server = ApiTestServer::start().await;
    for path in [
        "/nothing",
        "/kv-store",
        "/kv-store/v1/",
        "/kv-store/v2/kv/a/",
        "/kv-store/v1/kvx",
        "/KV-STORE/v1/kv/a",
        "//",
        "/livez/x",
        "/kv-store/v1/health/leader/x",
    ] {
        server.get(path).await.problem(404, "unknown-path");
    }
    for (method, path, allow) in [
        ("POST", A, "GET, PUT, PATCH, HEAD, DELETE"),
        ("OPTIONS", A, "GET, PUT, PATCH, HEAD, DELETE"),
        ("TRACE", A, "GET, PUT, PATCH, HEAD, DELETE"),
        ("BREW", A, "GET, PUT, PATCH, HEAD, DELETE"),
        ("OPTIONS", "/kv-store/v1/kv/batch/", "GET, PUT, PATCH, HEAD, DELETE, POST"),
        ("POST", "/kv-store/v1/kv/", "PUT, PATCH, DELETE, GET, HEAD"),
        ("GET", "/kv-store/v1/read/", "POST"),
        ("DELETE", "/kv-store/v1/health/", "GET, HEAD"),
        ("POST", "/metrics", "GET, HEAD"),
    ] {
        let response = server.call(method, path, &[], b"").await;
        response.problem(405, "method-not-allowed");
        assert_eq!(response.header("allow"), Some(allow), "{method} {path}");
    }
}

#[tokio::test]
async fn oversized_body_error_names_the_limit() {
    let limits =
        ServiceLimits { value_bytes_max: 1_000, body_bytes_max: 5_000, ..ServiceLimits::default() };
    let server = ApiTestServer::with(ApiTestConfig { limits, ..ApiTestConfig::default() }).await;
    let chunked = |path: &str, media: &str, size: usize| {
        let headers = format!(
            "PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: {media}\r\n\
             Transfer-Encoding: chunked\r\n\r\n{size:x}\r\n"
        );
        [headers.as_bytes(), &vec![b'x'; size], b"\r\n0\r\n\r\n"].concat()
    };
    let oversized = vec![b'x'; 1_001];
    for (response, name) in [
        (server.call("PUT", A, &[], &oversized).await, "max_value_bytes"),
        (server.raw(&chunked(A, "text/plain", 1_001)).await, "max_value_bytes"),
        (
            server.put_json(A, &json!({"value": "x".repeat(1_001)}).to_string()).await,
            "max_value_bytes",
        ),
        (
            server.put_json(A, &json!({"value": "x".repeat(5_000)}).to_string()).await,
            "max_body_bytes",
        ),
        (server.raw(&chunked(A, "application/json", 5_001)).await, "max_body_bytes"),
        (server.post_json("/kv-store/v1/kv/batch/", &" ".repeat(5_001)).await, "max_body_bytes"),
        (server.post_json("/kv-store/v1/read/", &" ".repeat(5_001)).await, "max_body_bytes"),
    ] {
        response.problem(413, "too-large");
        assert!(response.text().contains(name), "{name} in {}", response.text());
    }
    let batch =
        json!({"items": [{"key": "b", "value": "1"}, {"key": "c", "value": "x".repeat(1_001)}]})
            .to_string();
    let response = server.post_json("/kv-store/v1/kv/batch/", &batch).await;
    response.problem(413, "too-large");
    assert_eq!(response.pointers(), ["/items/1/value"]);
    let huge = server.raw(b"PUT /kv-store/v1/kv/a/ HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000000000000\r\n\r\n").await;
    huge.problem(413, "too-large");
    assert_eq!(
        huge.header("connection"),
        Some("close"),
        "the connection should be closed without reading the body"
    );
    assert_eq!(server.list_all().await["count"], 0);
    assert_eq!(server.call("PUT", A, &[], &oversized[..1_000]).await.status, 201);
    assert_eq!(server.raw(&chunked(A, "text/plain", 1_000)).await.status, 200);
    assert_eq!(server.budget.used(), 0);
}

#[tokio::test]
async fn rejected_body_does_not_affect_the_next_request() {
    let server = ApiTestServer::start().await;
    let mut connection = server.connect().await;
    connection.send(&request("PUT", "/kv-store/v1/kv/%zz/", &[], b"small body")).await;
    connection.response("PUT").await.problem(400, "bad-key");
    connection.send(&request("GET", "/livez", &[], b"")).await;
    assert_eq!(connection.response("GET").await.text(), "ok\n");
}

/// Without `Connection: close`, a client would send its next request on a connection that is being
/// closed.
#[tokio::test]
async fn response_announces_the_close_if_the_body_is_left_unread() {
    let server = ApiTestServer::start().await;
    for (method, path, status) in [("PUT", "/kv-store/v1/kv/%zz/", 400), ("GET", "/livez", 200)] {
        let mut connection = server.connect().await;
        let whole = request(method, path, &[], &vec![b'x'; 1 << 20]);
        connection.send(&whole[..1_000]).await;
        let response = connection.response(method).await;
        assert_eq!((response.status, response.header("connection")), (status, Some("close")));
        assert_eq!(connection.closed().await, b"");
    }
}

#[tokio::test]
async fn problem_detail_ends_with_a_single_period() {
    let server = ApiTestServer::start().await;
    for value in ["é", "a", "iVBORw0KGgo"] {
        let body = format!("{{\"value\": \"{value}\", \"encoding\": \"base64\"}}");
        let problem = server.put_json("/kv-store/v1/kv/a/", &body).await.problem(400, "bad-body");
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.ends_with('.') && !detail.ends_with(".."), "{detail}");
    }
}

#[tokio::test]
async fn wrong_upstash_urls_name_the_right_path_in_the_error_field() {
    let server = ApiTestServer::start().await;
    let upstash: &[(&str, &str)] = &[("Upstash-Encoding", "base64")];
    for (base, headers) in [
        ("", &[][..]),
        ("/kv-store", &[]),
        ("/kv-store/v1/", &[]),
        ("/redis", &[]),
        ("/kv-store/v2/redis", &[]),
        ("/kv-store/v1/redis/0", &[]),
        ("/set/a/1", &[]),
        ("/kv-store/v1/kv", upstash),
        ("/kv-store/admin", upstash),
        ("/anything", upstash),
    ] {
        for endpoint in ["/", "/pipeline", "/multi-exec"] {
            let path = format!("{base}{endpoint}");
            let problem = server.raw(&request("POST", &path, headers, b"[]")).await.json();
            let error = problem["error"].as_str().unwrap_or_default();
            assert!(error.contains("/kv-store/v1/redis"), "{path}: {problem}");
        }
    }
    assert!(!server.post_json(A, "{}").await.text().contains("Redis"));
}

#[tokio::test]
async fn errors_must_not_be_cached() {
    let server = ApiTestServer::start().await;
    for (method, path, status) in [
        ("GET", A, 404),
        ("DELETE", A, 404),
        ("POST", A, 405),
        ("GET", "/kv-store/v1/kv/?limit=0", 400),
        ("GET", "/nothing", 404),
    ] {
        let response = server.call(method, path, &[], b"").await;
        assert_eq!(response.status, status, "{method} {path}");
        assert_eq!(response.header("cache-control"), Some("no-store"), "{method} {path}");
    }
}
