//! Tests for signed URLs in browsers: download file names, embedding, and URLs that browsers
//! re-encode.

use serde_json::{Value, json};

use crate::{
    access::{ROOT_TOKEN, call, start},
    support::ApiTestServer,
};

const LINKS: &str = "/kv-store/v1/links/";
const POLICY: &str = "cross-origin-resource-policy";

async fn create_signed_url(server: &ApiTestServer, body: Value) -> String {
    let response = call(server, ROOT_TOKEN, "POST", LINKS, &body.to_string()).await;
    assert_eq!(response.status, 201, "{body}: {}", response.text());
    response.json()["url"].as_str().unwrap().to_owned()
}

/// Stores a value and returns the path for reading it raw.
async fn store_value(server: &ApiTestServer, key: &str) -> String {
    let path = format!("/kv-store/v1/kv/{key}/");
    assert_eq!(
        call(server, ROOT_TOKEN, "PUT", &path, r#"{"value":"bytes"}"#).await.status,
        201,
        "{key}"
    );
    format!("{path}?raw=true")
}

#[tokio::test]
async fn signed_url_sets_the_download_file_name() {
    let server = start().await;
    for (key, filename, expected) in [
        ("files/report-2026.zip", None, r#""report-2026.zip""#),
        ("file:1:a.png", None, r#""a.png""#),
        ("logs/12:30.txt", None, r#""12:30.txt""#),
        ("permalink=1", None, r#""permalink=1""#),
        ("a%0D%0Ab%5C%22", None, r#""a__b__"; filename*=UTF-8''a__b_%22"#),
        ("1", Some("Q1 & Q2+.pdf"), r#""Q1 & Q2+.pdf""#),
        ("2", Some("März.pdf"), r#""M_rz.pdf"; filename*=UTF-8''M%C3%A4rz.pdf"#),
    ] {
        let url = create_signed_url(
            &server,
            json!({ "path": store_value(&server, key).await, "filename": filename }),
        )
        .await;
        for (method, headers) in
            [("GET", &[][..]), ("HEAD", &[]), ("GET", &[("Range", "bytes=0-1")])]
        {
            let response = server.call(method, &url, headers, b"").await;
            assert_eq!(
                response.header("content-disposition"),
                Some(&*format!("inline; filename={expected}")),
                "{method} {url}"
            );
        }
    }
    let entry =
        create_signed_url(&server, json!({ "path": "/kv-store/v1/kv/?key=file:1:a.png" })).await;
    assert_eq!(
        server.get(&entry).await.header("content-disposition"),
        Some(r#"inline; filename="a.png.json""#)
    );
}

#[tokio::test]
async fn only_common_parameters_may_follow_the_signature() {
    let server = start().await;
    let path = store_value(&server, "a").await;
    let url = create_signed_url(&server, json!({ "path": path })).await;
    assert_eq!(server.get(&format!("{url}&format=json&_=1")).await.text(), "bytes");
    server.get(&format!("{url}&consistency=stale&_=1")).await.problem(401, "unauthorized");
}

#[tokio::test]
async fn signature_covers_the_file_name() {
    let server = start().await;
    let path = store_value(&server, "a").await;
    let (named, plain) = (
        create_signed_url(&server, json!({ "path": path, "filename": "a.txt" })).await,
        create_signed_url(&server, json!({ "path": path })).await,
    );
    for changed in [
        named.replace("a.txt", "a.exe"),
        named.replace("&filename=a.txt", ""),
        plain.replace("&link", "&filename=b&link"),
    ] {
        server.get(&changed).await.problem(401, "unauthorized");
    }
    for filename in ["", "a/b", "a\\b", "a\nb", &"x".repeat(256)] {
        let body = json!({ "path": path, "filename": filename }).to_string();
        assert_eq!(
            call(&server, ROOT_TOKEN, "POST", LINKS, &body).await.pointers(),
            ["/filename"],
            "{filename:?}"
        );
    }
    for suffix in ["#page=2", "&filename=a", "&link=a"] {
        let body = json!({ "path": format!("{path}{suffix}") }).to_string();
        assert_eq!(
            call(&server, ROOT_TOKEN, "POST", LINKS, &body).await.pointers(),
            ["/path"],
            "{suffix}"
        );
    }
}

#[tokio::test]
async fn only_verified_signed_urls_allow_cross_origin_embedding() {
    for (server, expected) in
        [(start().await, "cross-origin"), (ApiTestServer::start().await, "same-site")]
    {
        let path = store_value(&server, "a").await;
        assert_eq!(
            call(&server, ROOT_TOKEN, "GET", &path, "").await.header(POLICY),
            Some("same-site")
        );
        let response = server
            .get(&create_signed_url(&server, json!({ "path": path, "filename": "a.png" })).await)
            .await;
        assert_eq!(
            (response.header(POLICY), response.header("content-security-policy")),
            (Some(expected), Some("sandbox"))
        );
        assert_eq!(response.header("content-disposition"), Some(r#"inline; filename="a.png""#));
    }
}

#[tokio::test]
async fn signed_url_with_an_apostrophe_survives_browser_encoding() {
    let server = start().await;
    store_value(&server, "o'brien:1").await;
    let url =
        create_signed_url(&server, json!({ "path": "/kv-store/v1/kv/?prefix=o'brien:" })).await;
    for sent in [url.replace('\'', "%27"), url.replace("%27", "'")] {
        assert_eq!(server.get(&sent).await.json()["count"], 1, "{sent}");
    }
}
