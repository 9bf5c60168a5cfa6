//! Tests for requests that a browser sends on behalf of pages from other origins.

use kvstore_api::ApiOptions;

use crate::support::{ApiTestConfig, ApiTestServer};

const A: &str = "/kv-store/v1/kv/a/";
const BATCH: &str = "/kv-store/v1/kv/batch/";
const ITEMS: &[u8] = b"{\"items\":[{\"key\":\"a\",\"value\":\"x\"}]}";
const APP_ORIGIN: &str = "https://app.example";

/// A POST without a JSON media type needs no CORS preflight. Without the origin check, any website
/// could write to a server on the visitor's machine.
#[tokio::test]
async fn cross_origin_page_cannot_write() {
    let server = ApiTestServer::start().await;
    let cross_origin: [&[(&str, &str)]; 7] = [
        &[("Sec-Fetch-Site", "cross-site"), ("Origin", APP_ORIGIN)],
        &[("Sec-Fetch-Site", "same-site"), ("Origin", "http://localhost:9")],
        &[("Sec-Fetch-Site", "cross-site")],
        &[("Host", "localhost:8000"), ("Origin", "http://localhost:9")],
        &[("Host", "localhost:8000"), ("Origin", "http://localhost")],
        &[("Origin", APP_ORIGIN)],
        &[("Origin", "null")],
    ];
    for headers in cross_origin {
        let form = [headers, &[("Content-Type", "application/x-www-form-urlencoded")]].concat();
        for (method, path, body) in [
            ("POST", BATCH, ITEMS),
            ("POST", "/kv-store/v1/read/", &b"{\"keys\":[\"a\"]}"[..]),
            ("POST", "/kv-store/v1/restore/", b"{}"),
            ("PUT", A, b"x"),
            ("DELETE", A, b""),
        ] {
            let response = server.call(method, path, &form, body).await;
            response.problem(403, "cross-origin");
            assert_eq!(
                response.header("connection"),
                Some("close"),
                "{method} {path}: the connection should be closed without reading the body"
            );
        }
        server.call("GET", A, headers, b"").await.problem(404, "key-not-found");
        // The page could not read these responses, but the server would still do the work.
        for path in ["/kv-store/v1/backup/", "/kv-store/v1/export/"] {
            server.call("GET", path, headers, b"").await.problem(403, "cross-origin");
        }
    }
    assert_eq!(server.list_all().await["count"], 0);
}

#[tokio::test]
async fn same_origin_non_browser_and_allowed_origins_can_write() {
    let api = ApiOptions { cors_origins: vec![APP_ORIGIN.into()], ..ApiOptions::default() };
    let server = ApiTestServer::with(ApiTestConfig { api, ..ApiTestConfig::default() }).await;
    let allowed: [&[(&str, &str)]; 6] = [
        &[],
        &[("Sec-Fetch-Site", "same-origin"), ("Origin", "http://localhost:8000")],
        &[("Sec-Fetch-Site", "none")],
        &[("Host", "localhost:8000"), ("Origin", "http://localhost:8000")],
        &[("Sec-Fetch-Site", "cross-site"), ("Origin", APP_ORIGIN)],
        &[("Origin", APP_ORIGIN)],
    ];
    for headers in allowed {
        assert_eq!(server.call("POST", BATCH, headers, ITEMS).await.status, 200, "{headers:?}");
    }
    server
        .call("POST", BATCH, &[("Origin", "https://app.example.evil")], ITEMS)
        .await
        .problem(403, "cross-origin");

    let api = ApiOptions { cors_origins: vec!["*".into()], ..ApiOptions::default() };
    let server = ApiTestServer::with(ApiTestConfig { api, ..ApiTestConfig::default() }).await;
    assert_eq!(
        server.call("POST", BATCH, &[("Origin", "https://any.example")], ITEMS).await.status,
        200,
        "the wildcard should allow every origin"
    );
}

/// Browsers never add the token automatically, so the origin check is unnecessary.
#[tokio::test]
async fn origin_is_not_checked_if_a_token_is_required() {
    let server =
        ApiTestServer::with(ApiTestConfig { token: Some("secret"), ..ApiTestConfig::default() })
            .await;
    let page = ("Sec-Fetch-Site", "cross-site");
    server.call("POST", BATCH, &[page], ITEMS).await.problem(401, "unauthorized");
    assert_eq!(
        server.call("POST", BATCH, &[page, ("Authorization", "Bearer secret")], ITEMS).await.status,
        200
    );
}

#[tokio::test]
async fn origins_with_a_wildcard_or_without_a_scheme_match() {
    let api = ApiOptions {
        cors_origins: vec!["https://*.app.example".into(), "localhost:5173".into(), "null".into()],
        ..ApiOptions::default()
    };
    let server = ApiTestServer::with(ApiTestConfig { api, ..ApiTestConfig::default() }).await;
    for (origin, is_allowed) in [
        ("https://pr-7.app.example", true),
        ("http://localhost:5173", true),
        ("null", true),
        (APP_ORIGIN, false),
    ] {
        let response = server.call("POST", BATCH, &[("Origin", origin)], ITEMS).await;
        assert_eq!(
            (response.status == 200, response.header("access-control-allow-origin")),
            (is_allowed, is_allowed.then_some(origin))
        );
        assert!(
            response.headers.iter().any(|(name, value)| name == "vary" && value.contains("origin")),
            "{:?}",
            response.headers
        );
    }
    let preflight = server
        .call(
            "OPTIONS",
            A,
            &[("Origin", "http://localhost:5173"), ("Access-Control-Request-Method", "PUT")],
            b"",
        )
        .await;
    assert_eq!(preflight.header("access-control-max-age"), Some("7200"));
}
