//! Tests for conditional writes and reads.

use crate::support::ApiTestServer;

const A: &str = "/kv-store/v1/kv/a/";

#[tokio::test]
async fn if_match_replaces_only_the_given_revision() {
    let server = ApiTestServer::start().await;
    let missing = server.call("PUT", A, &[("If-Match", "\"1\"")], b"x").await;
    missing.problem(412, "precondition-failed");
    assert_eq!((missing.header("etag"), missing.header("kv-key")), (None, Some("a")));
    server.call("PUT", A, &[("If-Match", "*")], b"x").await.problem(412, "precondition-failed");
    let tag = server.put(A, "1").await.header("etag").unwrap().to_owned();
    let second = server.call("PUT", A, &[("If-Match", &tag)], b"2").await;
    assert_eq!(second.status, 200);
    let late = server.call("PUT", A, &[("If-Match", &tag)], b"3").await;
    late.problem(412, "precondition-failed");
    assert_eq!(
        late.header("etag"),
        second.header("etag"),
        "the response should contain the current revision"
    );
    let raw = server.get("/kv-store/v1/kv/a/?raw=true").await.header("etag").unwrap().to_owned();
    assert!(raw.ends_with("-raw\""));
    assert_eq!(
        server.call("PUT", A, &[("If-Match", &raw)], b"4").await.status,
        200,
        "the ETag of the raw value should also match"
    );
    assert_eq!(server.call("PUT", A, &[("If-Match", "*")], b"5").await.status, 200);
    server.call("DELETE", A, &[("If-Match", &tag)], b"").await.problem(412, "precondition-failed");
    assert_eq!(server.get(A).await.json()["value"], "5");
    assert_eq!(server.call("DELETE", A, &[("If-Match", "*")], b"").await.status, 204);
}

#[tokio::test]
async fn if_none_match_star_creates_once() {
    let server = ApiTestServer::start().await;
    let headers = [("If-None-Match", "*")];
    let first = server.call("PUT", A, &headers, b"1").await;
    assert_eq!(first.status, 201);
    let second = server.call("PUT", A, &headers, b"2").await;
    second.problem(412, "precondition-failed");
    assert_eq!(second.header("etag"), first.header("etag"));
    assert_eq!(server.get(A).await.json()["value"], "1");
}

#[tokio::test]
async fn unsupported_conditions_are_rejected_without_changes() {
    let server = ApiTestServer::start().await;
    server.put(A, "kept").await;
    let before = server.list_all().await;
    for headers in [
        &[("If-Match", "\"1\""), ("If-None-Match", "*")][..],
        &[("If-Match", "\"1\""), ("If-Match", "\"1\"")],
        &[("If-Match", "")],
        &[("If-Match", "\"1")],
        &[("If-Match", "\"abc\"")],
        &[("If-Unmodified-Since", "yesterday")],
        &[("If-Match", "\"1\", \"2\"")],
        &[("If-Match", "\"18446744073709551616\"")],
        &[("If-None-Match", "\"1\"")],
        &[("If-Something", "1")],
        &[("If", "1 2"), ("If-Schedule-Tag-Match", "\"1\"")],
    ] {
        for method in ["PUT", "DELETE"] {
            let response = server.call(method, A, headers, b"x").await;
            response.problem(400, "bad-condition");
        }
    }
    assert_eq!(server.list_all().await, before);
    let ignored = [("If-Modified-Since", "Sun, 22 Nov 2026 21:00:00 GMT"), ("If-Range", "x")];
    assert_eq!(
        server.call("PUT", A, &ignored, b"x").await.status,
        200,
        "read-only preconditions should be ignored by writes"
    );
}

#[tokio::test]
async fn read_with_current_etag_returns_304() {
    let server = ApiTestServer::start().await;
    let tag = server.put(A, "x").await.header("etag").unwrap().to_owned();
    for sent in [tag.clone(), format!("W/{tag}"), format!("\"0\", {tag}"), "*".to_owned()] {
        for method in ["GET", "HEAD"] {
            let response = server.call(method, A, &[("If-None-Match", &sent)], b"").await;
            assert_eq!(
                (response.status, response.header("etag")),
                (304, Some(&*tag)),
                "{method} If-None-Match: {sent}"
            );
            assert_eq!(
                (response.header("vary"), response.header("cache-control")),
                (Some("Accept"), Some("no-cache"))
            );
            assert_eq!(response.header("content-length"), None);
        }
    }
    for sent in ["\"0\"", "\"x\"", "nonsense"] {
        assert_eq!(
            server.call("GET", A, &[("If-None-Match", sent)], b"").await.status,
            200,
            "If-None-Match: {sent}"
        );
    }
    let raw =
        server.call("GET", "/kv-store/v1/kv/a/?raw=true", &[("If-None-Match", &tag)], b"").await;
    assert_eq!(raw.status, 200, "the raw value should have a different ETag");
}

/// If the header were ignored, a client could overwrite another client's write.
#[tokio::test]
async fn writes_honor_if_unmodified_since() {
    let server = ApiTestServer::start().await;
    let [before, at_write_time] =
        ["Sun, 22 Nov 2026 20:59:59 GMT", "Sun, 22 Nov 2026 21:00:00 GMT"]
            .map(|date| [("If-Unmodified-Since", date)]);
    assert_eq!(
        server.call("PUT", A, &before, b"1").await.status,
        201,
        "a missing key should count as unmodified"
    );
    assert_eq!(
        server.get(&format!("{A}?raw=true")).await.header("last-modified"),
        Some(at_write_time[0].1)
    );
    let merge = [before[0], ("Content-Type", "application/merge-patch+json")];
    for (method, headers) in [("PUT", &before[..]), ("DELETE", &before), ("PATCH", &merge)] {
        server.call(method, A, headers, b"{}").await.problem(412, "precondition-failed");
    }
    let with_etag = [before[0], ("If-Match", "*")];
    assert_eq!(
        server.call("PUT", A, &with_etag, b"2").await.status,
        200,
        "If-Match should take precedence over the date"
    );
    assert_eq!(server.call("PUT", A, &at_write_time, b"3").await.status, 200);
    assert_eq!(server.call("DELETE", A, &at_write_time, b"").await.status, 204);
}

/// nginx, Apache and other proxies change the ETag when they compress a response. Conditional
/// requests must still work through them.
#[tokio::test]
async fn etags_rewritten_by_a_proxy_still_match() {
    let server = ApiTestServer::start().await;
    for rewritten in ["W/\"N\"", "\"N-gzip\"", "W/\"N-br\"", "\"N--gzip\""] {
        for (path, suffix) in [(A.to_owned(), ""), (format!("{A}?raw=true"), "-raw")] {
            let revision = server.put(A, "x").await.json()["revision"].to_string();
            let raw = server.get(&format!("{A}?raw=true")).await;
            assert_eq!(
                raw.header("kv-revision"),
                Some(&*revision),
                "KV-Revision should be a plain number that proxies do not change"
            );
            let sent = rewritten.replace('N', &format!("{revision}{suffix}"));
            assert_eq!(
                server.call("GET", &path, &[("If-None-Match", &sent)], b"").await.status,
                304,
                "{path} If-None-Match: {sent}"
            );
            assert_eq!(
                server.call("GET", &path, &[("If-Match", &sent)], b"").await.status,
                200,
                "{path} If-Match: {sent}"
            );
            assert_eq!(
                server.call("PUT", A, &[("If-Match", &sent)], b"y").await.status,
                200,
                "If-Match: {sent}"
            );
            server
                .call("PUT", A, &[("If-Match", &sent)], b"z")
                .await
                .problem(412, "precondition-failed");
        }
    }
}

#[tokio::test]
async fn reads_evaluate_preconditions_in_rfc_order() {
    let server = ApiTestServer::start().await;
    let tag = server.put(A, "x").await.header("etag").unwrap().to_owned();
    let tag = tag.as_str();
    let (before, at_write_time) =
        ("Sun, 22 Nov 2026 20:59:59 GMT", "Sun, 22 Nov 2026 21:00:00 GMT");
    let cases: [(&[(&str, &str)], u16); 14] = [
        (&[("If-Match", "\"0\"")], 412),
        (&[("If-Match", "nonsense")], 412),
        (&[("If-Match", tag)], 200),
        (&[("If-Match", "*"), ("If-Unmodified-Since", before)], 200),
        (&[("If-Unmodified-Since", before)], 412),
        (&[("If-Unmodified-Since", at_write_time)], 200),
        (&[("If-Unmodified-Since", "nonsense")], 200),
        (&[("If-Modified-Since", at_write_time)], 304),
        (&[("If-Modified-Since", before)], 200),
        (&[("If-Modified-Since", "nonsense")], 200),
        (&[("If-None-Match", tag), ("If-Modified-Since", before)], 304),
        (&[("If-None-Match", "\"0\""), ("If-Modified-Since", at_write_time)], 200),
        (&[("If-Match", "\"0\""), ("If-None-Match", tag)], 412),
        (&[("If-Match", tag), ("If-None-Match", tag)], 304),
    ];
    for (headers, status) in cases {
        for method in ["GET", "HEAD"] {
            assert_eq!(
                server.call(method, A, headers, b"").await.status,
                status,
                "{method} {headers:?}"
            );
        }
    }
    let missing = server.call("GET", "/kv-store/v1/kv/none/", &[("If-Match", "*")], b"").await;
    missing.problem(404, "key-not-found");
    let page = server.call("GET", "/kv-store/admin/", &[("If-Match", "\"0\"")], b"").await;
    page.problem(412, "precondition-failed");
}
