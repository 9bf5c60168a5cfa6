//! Tests for the backup endpoint's authentication and error responses. The archive itself is tested
//! against the server binary, which has a data directory.

use kvstore_service::ServiceLimits;

use crate::support::{ApiTestConfig, ApiTestServer};

const BACKUP: &str = "/kv-store/v1/backup/";

#[tokio::test]
async fn in_memory_store_reports_that_backup_is_unsupported() {
    let server = ApiTestServer::start().await;
    let problem = server.get(BACKUP).await.problem(501, "not-supported");
    assert!(problem["detail"].as_str().unwrap().contains("no files"), "{problem}");
    assert_eq!(server.budget.used(), 0, "the backup's memory reservation should be released");
    // The backup permit was released too. Otherwise, this request would fail with 409.
    server.get("/kv-store/v1/backup?rate_mb=0").await.problem(501, "not-supported");
}

#[tokio::test]
async fn invalid_backup_requests_are_rejected() {
    let server = ApiTestServer::start().await;
    for query in ["rate_mb=fast", "rate_mb=-1", "rate_mb=", "rate=1", "rate_mb=1&rate_mb=1"] {
        server.get(&format!("{BACKUP}?{query}")).await.problem(400, "bad-query");
    }
    let rejected = server.call("POST", BACKUP, &[], b"").await;
    rejected.problem(405, "method-not-allowed");
    assert_eq!(rejected.header("allow"), Some("GET, HEAD"));
}

#[tokio::test]
async fn backup_requires_a_token_and_is_not_shed() {
    let limits = ServiceLimits { requests_max: 0, ..ServiceLimits::default() };
    let server = ApiTestServer::with(ApiTestConfig {
        token: Some("secret"),
        limits,
        ..ApiTestConfig::default()
    })
    .await;
    server.get(BACKUP).await.problem(401, "unauthorized");
    let bearer = [("Authorization", "Bearer secret")];
    server.call("GET", "/kv-store/v1/kv/", &bearer, b"").await.problem(503, "overloaded");
    server.call("GET", BACKUP, &bearer, b"").await.problem(501, "not-supported");
}

#[tokio::test]
async fn backup_suggests_a_file_name() {
    let server = ApiTestServer::start().await;
    assert_eq!(
        server.call("HEAD", BACKUP, &[], b"").await.header("content-disposition"),
        Some(r#"attachment; filename="kvstore-backup.tar""#)
    );
}
