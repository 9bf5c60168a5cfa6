//! Tests for JSON values and media types.

use serde_json::json;

use crate::support::ApiTestServer;

const A: &str = "/kv-store/v1/kv/a/";
const RAW: &str = "/kv-store/v1/kv/a/?raw=true";

#[tokio::test]
async fn json_value_round_trips_with_full_precision() {
    let server = ApiTestServer::start().await;
    for document in [
        r#"{"name": "Ada", "born": 1815.0, "big": 12345678901234567890.10}"#,
        "[1, null]",
        "1.50",
        "true",
        "null",
        "{}",
    ] {
        let put = server.put_json(A, &format!(r#"{{"value": {document}}}"#)).await;
        assert!(put.status < 300, "{}", put.text());
        let read = server.get(A).await;
        assert!(
            read.text()
                .contains(&format!(r#""value":{document},"content_type":"application/json""#)),
            "{}",
            read.text()
        );
        assert_eq!(read.json(), put.json());
        assert!(
            server.get("/kv-store/v1/kv/").await.text().contains(document),
            "listings should also preserve the document"
        );
        let raw = server.get(RAW).await;
        assert_eq!(
            (raw.text().as_str(), raw.header("content-type")),
            (document, Some("application/json"))
        );
    }
    let listed = server.get("/kv-store/v1/kv/?keys_only=true").await.json()["results"][0].clone();
    assert_eq!((listed.get("value"), &listed["content_type"]), (None, &json!("application/json")));
    server.put_json(A, r#"{"value": "text"}"#).await;
    assert_eq!(
        server.get(A).await.json().get("content_type"),
        None,
        "a string value should have no media type"
    );
}

#[tokio::test]
async fn raw_put_stores_a_json_document_unchanged() {
    let server = ApiTestServer::start().await;
    let document = "{\n  \"value\": \"this is no envelope\"\n}\n";
    let put = server.call(
        "PUT",
        "/kv-store/v1/kv/a/?raw=true&ttl=60",
        &[("Content-Type", "application/json; charset=utf-8")],
        document.as_bytes(),
    );
    let put = put.await;
    assert_eq!(
        (put.status, put.json()["value"]["value"].as_str()),
        (201, Some("this is no envelope")),
        "{}",
        put.text()
    );
    assert!(put.json()["expires_at"].is_string());
    assert_eq!(server.get(RAW).await.text(), document);
    server
        .call("PUT", RAW, &[("Content-Type", "application/json")], b"{\"a\": 1, \"a\": 2}")
        .await
        .problem(400, "bad-json");
    assert_eq!(
        server.get(RAW).await.text(),
        document,
        "an invalid document should not change the value"
    );
}

#[tokio::test]
async fn json_that_would_break_client_parsers_is_rejected() {
    let server = ApiTestServer::start().await;
    let deep = format!("{}{}", "[".repeat(65), "]".repeat(65));
    for value in [r#"{"a": 1, "a": 2}"#, r#"["\ud800"]"#, "1e999", &deep, &"9".repeat(101)] {
        let rejected = server.put_json(A, &format!(r#"{{"value": {value}}}"#)).await;
        assert_eq!(rejected.status, 400, "{value:.40} was accepted");
        let batch = format!(
            r#"{{"items": [{{"key": "b", "value": 1}}, {{"key": "a", "value": {value}}}]}}"#
        );
        assert_eq!(
            server.post_json("/kv-store/v1/kv/batch/", &batch).await.status,
            400,
            "{value:.40} was accepted in a batch"
        );
    }
    assert_eq!(server.list_all().await["count"], 0);
}

#[tokio::test]
async fn media_type_is_stored_and_returned() {
    let server = ApiTestServer::start().await;
    for (sent, stored_type, response_type) in [
        (Some("image/png"), json!("image/png"), "image/png"),
        (
            Some("text/html; charset=utf-8"),
            json!("text/html; charset=utf-8"),
            "text/html; charset=utf-8",
        ),
        (Some("application/geo+json"), json!("application/geo+json"), "application/geo+json"),
        (Some("application/octet-stream"), json!(null), "application/octet-stream"),
        (None, json!(null), "application/octet-stream"),
        // The `sandbox` policy would not stop a page on this server from loading these types as
        // code.
        (Some("text/javascript"), json!("text/javascript"), "text/plain"),
        (Some("Application/X-JavaScript"), json!("Application/X-JavaScript"), "text/plain"),
        (Some("text/css"), json!("text/css"), "text/plain"),
        // Browsers use a second media type if one follows a comma.
        (
            Some("text/plain;a=\"b\", text/javascript"),
            json!("text/plain;a=\"b\", text/javascript"),
            "text/plain",
        ),
    ] {
        let headers: Vec<_> = sent.map(|sent| ("Content-Type", sent)).into_iter().collect();
        let put = server.call("PUT", A, &headers, b"<svg>").await;
        assert_eq!(put.json()["content_type"], stored_type, "{sent:?}");
        for (method, length) in [("GET", 5), ("HEAD", 0)] {
            let raw = server.call(method, RAW, &[], b"").await;
            assert_eq!(
                (raw.header("content-type"), raw.body.len()),
                (Some(response_type), length),
                "{method} of {sent:?}"
            );
            assert_eq!(raw.header("content-security-policy"), Some("sandbox"));
            assert_eq!(raw.header("cross-origin-resource-policy"), Some("same-site"));
            assert_eq!(raw.header("x-content-type-options"), Some("nosniff"));
        }
    }
    let typed = r#"{"value": "iVBORw==", "encoding": "base64", "content_type": "image/png"}"#;
    assert_eq!(server.put_json(A, typed).await.json()["content_type"], "image/png");
    let string =
        server.put_json(A, r#"{"value": "Ada", "content_type": "application/json"}"#).await.json();
    assert_eq!(
        (&string["value"], server.get(RAW).await.text().as_str()),
        (&json!("Ada"), "\"Ada\""),
        "a string with a JSON media type should be stored with its quotes"
    );
    let normalized = server
        .put_json(A, r#"{"value": "Ada", "content_type": "Application/JSON; charset=utf-8"}"#)
        .await
        .json();
    assert_eq!(normalized["content_type"], "application/json", "{normalized}");
    for (body, pointer) in [
        (r#"{"value": 1, "encoding": "base64"}"#, "/encoding"),
        (r#"{"value": 1, "content_type": "image/png"}"#, "/value"),
        (r#"{"value": "", "content_type": "png"}"#, "/content_type"),
        (
            r#"{"value": "e30K", "encoding": "base64", "content_type": "application/json", "ttl": 0}"#,
            "/ttl",
        ),
        (
            r#"{"value": "////", "encoding": "base64", "content_type": "application/json"}"#,
            "/value",
        ),
    ] {
        let rejected = server.put_json(A, body).await;
        rejected.problem(400, "bad-body");
        assert_eq!(rejected.pointers(), [pointer], "{body}");
    }
}

#[tokio::test]
async fn json_sent_as_a_form_is_rejected_with_a_hint() {
    let server = ApiTestServer::start().await;
    let form = [("Content-Type", "application/x-www-form-urlencoded")];
    let rejected =
        server.call("PUT", A, &form, br#"{"value": "Ada"}"#).await.problem(400, "bad-request");
    assert!(
        rejected["detail"].as_str().unwrap().contains("Content-Type: application/json"),
        "{rejected}"
    );
    assert_eq!(server.call("PUT", A, &form, b"world").await.json()["value"], "world");
    let upload =
        server.call("PUT", A, &[("Content-Type", "multipart/form-data; boundary=x")], b"--x").await;
    assert!(
        upload.problem(415, "unsupported-media-type")["detail"]
            .as_str()
            .unwrap()
            .contains("--data-binary")
    );
}

#[tokio::test]
async fn put_with_an_invalid_media_type_is_rejected() {
    let server = ApiTestServer::start().await;
    let rejected = server.call("PUT", A, &[("Content-Type", "nonsense")], b"x").await;
    rejected.problem(415, "unsupported-media-type");
    assert_eq!(server.list_all().await["count"], 0);
}
