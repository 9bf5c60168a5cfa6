//! Tests for reading multiple keys in one request.

use serde_json::json;

use crate::support::ApiTestServer;

const READ: &str = "/kv-store/v1/read/";

#[tokio::test]
async fn entries_are_returned_in_request_order() {
    let server = ApiTestServer::start().await;
    server.put("/kv-store/v1/kv/a/", "1").await;
    server.put("/kv-store/v1/kv/b/", "2").await;
    let response = server.post_json(READ, r#"{"keys": ["b", "none", "a", "b"]}"#).await;
    assert_eq!(response.status, 200, "{}", response.text());
    let results = response.json()["results"].clone();
    let values: Vec<_> =
        results.as_array().unwrap().iter().map(|entry| entry["value"].clone()).collect();
    assert_eq!(values, [json!("2"), json!(null), json!("1"), json!("2")]);
    assert_eq!(
        server.post_json("/kv-store/v1/read", r#"{"keys": []}"#).await.json(),
        json!({"results": []})
    );
    let stale = server
        .call("POST", "/kv-store/v1/read/?consistency=stale", &[], br#"{"keys": ["a"]}"#)
        .await;
    assert!(stale.header("kv-applied-revision").is_some(), "{}", stale.text());
}

#[tokio::test]
async fn invalid_multi_key_reads_are_rejected() {
    let server = ApiTestServer::start().await;
    for (body, pointers) in [
        (r#"{"keys": ["a", "", 5]}"#, &["/keys/1", "/keys/2"][..]),
        (r#"{"keys": "a"}"#, &["/keys"]),
        (r#"{}"#, &["/keys"]),
        (r#"[]"#, &[""]),
        (r#"{"keys": [], "more": 1}"#, &["/more"]),
        (r#"{"keys": [], "keys": []}"#, &["/keys"]),
    ] {
        let response = server.post_json(READ, body).await;
        response.problem(400, "bad-body");
        assert_eq!(response.pointers(), pointers, "{body}");
    }
    let keys: Vec<String> = (0..1_001).map(|at| at.to_string()).collect();
    let response = server.post_json(READ, &json!({"keys": keys}).to_string()).await;
    response.problem(400, "bad-body");
    assert!(
        response.text().contains("1000"),
        "the error should state the limit: {}",
        response.text()
    );
    assert_eq!(server.post_json(READ, &json!({"keys": keys[1..]}).to_string()).await.status, 200);
    server.post_json(READ, "{\"keys\": [").await.problem(400, "bad-json");
    server
        .call("POST", READ, &[("Content-Type", "text/plain")], b"{}")
        .await
        .problem(415, "unsupported-media-type");
    server.post_json("/kv-store/v1/read/?limit=1", "{}").await.problem(400, "bad-query");
}

#[tokio::test]
async fn read_without_a_snapshot_has_the_same_results_and_limits() {
    let server = ApiTestServer::start().await;
    for number in 0..5 {
        server.put(&format!("/kv-store/v1/kv/{number}/"), &"v".repeat(number * 5_000)).await;
    }
    let mixed = |count| (0..count).map(|at: usize| (at % 7).to_string()).collect::<Vec<_>>();
    let large = vec!["4".to_owned(); 1_000];
    for (keys, status) in [(mixed(0), 200), (mixed(100), 200), (mixed(1_001), 400), (large, 413)] {
        let body = json!({ "keys": keys }).to_string();
        let with = server.post_json(&format!("{READ}?snapshot=true"), &body).await;
        let without = server.post_json(&format!("{READ}?snapshot=false"), &body).await;
        assert_eq!((with.status, without.status), (status, status));
        assert_eq!(with.json()["results"], without.json()["results"]);
    }
    server.post_json(&format!("{READ}?snapshot=no"), "{}").await.problem(400, "bad-query");
}

#[tokio::test]
async fn fixed_size_limit_is_not_blamed_on_the_memory_budget() {
    let server = ApiTestServer::start().await;
    server.put("/kv-store/v1/kv/large/", &"v".repeat(20_000)).await;
    let body = json!({ "keys": vec!["large"; 1_000] }).to_string();

    for snapshot in [true, false] {
        let response = server.post_json(&format!("{READ}?snapshot={snapshot}"), &body).await;

        let text = response.text();
        assert_eq!(response.status, 413);
        assert!(text.contains("16777216 bytes") && !text.contains("--memory-mb"), "{text}");
    }
}
