//! Tests how store failures map to responses. Every 5xx response to a write must report the
//! outcome, and no response may reveal internal details.

use kvstore_service::{DiskShortage, RejectionReason, StoreError};

use crate::support::{ApiTestServer, StoreMode};

const A: &str = "/kv-store/v1/kv/a/";

fn secret() -> String {
    "a secret from inside".to_owned()
}

#[tokio::test]
async fn each_failure_has_its_status_and_outcome() {
    let server = ApiTestServer::start().await;
    for (error, status, slug, outcome) in [
        (RejectionReason::WriteQueueFull.into(), 503, "overloaded", "not_applied"),
        (
            RejectionReason::DatabaseUnavailable.caused_by(secret()),
            503,
            "unavailable",
            "not_applied",
        ),
        (RejectionReason::ShuttingDown.into(), 503, "unavailable", "not_applied"),
        (DiskShortage::Space { min_free_bytes: 5 }.into(), 507, "no-space", "not_applied"),
        (RejectionReason::DataDamaged.into(), 503, "unavailable", "not_applied"),
        (
            RejectionReason::WriteStalled.outcome_unknown(secret()),
            504,
            "outcome-unknown",
            "unknown",
        ),
        (StoreError::Corrupt(secret()), 500, "internal", "not_applied"),
        (StoreError::Read(secret()), 500, "internal", "not_applied"),
    ] {
        server.store.set(StoreMode::Fails(error.clone()));
        let batch = br#"{"items": [{"key": "a", "value": "1"}]}"#;
        for (method, path, body) in
            [("PUT", A, &b"x"[..]), ("DELETE", A, b""), ("POST", "/kv-store/v1/kv/batch/", batch)]
        {
            let response = server.call(method, path, &[], body).await;
            let problem = response.problem(status, slug);
            assert_eq!(problem["outcome"], outcome, "{method} with {error:?}");
            let reason =
                if let StoreError::Rejected(rejection) | StoreError::Unknown(rejection) = &error {
                    Some(rejection.reason)
                } else {
                    None
                };
            assert_eq!(
                problem["reason"].as_str(),
                reason.map(RejectionReason::code),
                "{method} with {error:?}"
            );
            assert_eq!(
                response.header("retry-after").is_some(),
                status == 503,
                "{method} with {error:?}"
            );
            assert!(
                !response.text().contains("secret"),
                "the internal cause should not be sent: {problem}"
            );
            assert_eq!(response.header("x-request-id"), problem["request_id"].as_str());
        }
        for (method, path, body) in [
            ("GET", A, &b""[..]),
            ("GET", "/kv-store/v1/kv/", b""),
            ("POST", "/kv-store/v1/read/", br#"{"keys": ["a"]}"#),
        ] {
            let problem = server.call(method, path, &[], body).await.problem(status, slug);
            assert!(
                problem.get("outcome").is_none(),
                "a read should not report an outcome: {problem}"
            );
        }
    }
    let health = server.get("/kv-store/v1/health/").await;
    assert_eq!((health.status, health.json()["status"].as_str()), (503, Some("unhealthy")));
    assert_eq!(server.get("/readyz").await.status, 503);
    assert_eq!(server.get("/livez").await.status, 200);
}

#[tokio::test]
async fn panic_returns_500_and_the_server_keeps_running() {
    let server = ApiTestServer::start().await;
    server.store.set(StoreMode::Panics);
    let put = server.put(A, "x").await;
    assert_eq!(put.problem(500, "internal")["outcome"], "unknown");
    assert!(!put.text().contains("secret"));
    assert!(server.get(A).await.problem(500, "internal").get("outcome").is_none());
    server.store.set(StoreMode::Works);
    assert_eq!(server.put(A, "x").await.status, 201);
}

#[tokio::test]
async fn client_request_id_is_echoed() {
    let server = ApiTestServer::start().await;
    let response = server.call("GET", A, &[("X-Request-Id", "mine-1")], b"").await;
    assert_eq!(response.problem(404, "key-not-found")["request_id"], "mine-1");
    assert_eq!(response.header("x-request-id"), Some("mine-1"));
    let successful = server.call("PUT", A, &[("X-Request-Id", "mine-2")], b"x").await;
    assert_eq!(successful.header("x-request-id"), Some("mine-2"));
    let invalid_id = server.call("GET", "/none", &[("X-Request-Id", "a b")], b"").await;
    assert_ne!(invalid_id.problem(404, "unknown-path")["request_id"], "a b");
    let (one, two) = (server.get("/none").await.json(), server.get("/none").await.json());
    assert_ne!(one["request_id"], two["request_id"]);
}
