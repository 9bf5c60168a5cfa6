//! Tests for the landing page, Swagger UI, ReDoc and their static files: media types, security
//! policies, caching, and the absence of external resources.

use kvstore_api::ApiOptions;

use crate::support::{ApiTestConfig, ApiTestServer, TestResponse};

const BROWSER: (&str, &str) =
    ("Accept", "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8");
const PAGES: [&str; 3] = ["/", "/kv-store/docs/", "/kv-store/redoc/"];

async fn page(server: &ApiTestServer, path: &str) -> TestResponse {
    let response = server.call("GET", path, &[BROWSER], b"").await;
    assert_eq!(response.status, 200, "{path}");
    assert_eq!(response.header("content-type"), Some("text/html; charset=utf-8"), "{path}");
    response
}

/// Returns the values of all HTML attributes called `name`.
fn attributes(html: &str, name: &str) -> Vec<String> {
    let opening = format!(" {name}=\"");
    let values = html.split(&opening).skip(1).filter_map(|rest| rest.split('"').next());
    values.map(ToOwned::to_owned).collect()
}

/// Resolves a relative link against the path of its page.
fn resolve_link(page: &str, link: &str) -> String {
    let (mut segments, mut rest): (Vec<_>, _) =
        (page.trim_end_matches('/').split('/').collect(), link);
    while let Some(above) = rest.strip_prefix("../") {
        segments.pop();
        rest = above;
    }
    format!("{}/{rest}", segments.join("/"))
}

#[tokio::test]
async fn page_links_are_relative_and_resolve() {
    let server = ApiTestServer::start().await;
    for path in PAGES.into_iter().chain(["/kv-store/admin/"]) {
        let html = page(&server, path).await.text();
        let links: Vec<_> =
            ["src", "href"].iter().flat_map(|name| attributes(&html, name)).collect();
        assert!(links.len() >= 4, "{path} has too few links: {links:?}");
        for link in links {
            assert!(
                !link.starts_with('/') && !link.contains(':'),
                "{path} has the non-relative link {link}"
            );
            assert_eq!(
                server.get(&resolve_link(path, &link)).await.status,
                200,
                "{link} on {path} should exist"
            );
        }
        let html_without_local_urls = html.replace("http://localhost", "");
        assert!(
            !html_without_local_urls.contains("http:")
                && !html_without_local_urls.contains("https:"),
            "{path} refers to another host"
        );
    }
}

#[tokio::test]
async fn security_policy_allows_only_this_server() {
    let server = ApiTestServer::start().await;
    for path in PAGES {
        let response = page(&server, path).await;
        let policy = response.header("content-security-policy").expect("a policy");
        for part in [
            "default-src 'none'",
            "script-src 'self';",
            "base-uri 'none'",
            "form-action 'none'",
            "frame-ancestors 'none'",
        ] {
            assert!(policy.contains(part), "{path}: {policy} lacks {part}");
        }
        assert!(
            !policy.contains("http") && !policy.contains('*') && !policy.contains("unsafe-eval"),
            "{path}: {policy}"
        );
        // Only the third-party pages need inline styles, so the landing page must not allow them.
        assert_eq!(policy.contains("'unsafe-inline'"), path != "/", "{path}: {policy}");
        assert_eq!(response.header("x-content-type-options"), Some("nosniff"), "{path}");
        assert_eq!(response.header("referrer-policy"), Some("no-referrer"), "{path}");
    }
}

#[tokio::test]
async fn static_files_have_media_types_and_are_cacheable() {
    let server = ApiTestServer::start().await;
    for (path, media) in [
        ("/kv-store/docs/", "text/html; charset=utf-8"),
        ("/kv-store/redoc/", "text/html; charset=utf-8"),
        ("/kv-store/assets/docs.js", "text/javascript; charset=utf-8"),
        ("/kv-store/assets/swagger-ui-bundle.js", "text/javascript; charset=utf-8"),
        ("/kv-store/assets/redoc.standalone.js", "text/javascript; charset=utf-8"),
        ("/kv-store/assets/swagger-ui.css", "text/css; charset=utf-8"),
        ("/kv-store/assets/icon.svg", "image/svg+xml"),
    ] {
        let response = server.get(path).await;
        assert_eq!(
            (response.status, response.header("content-type")),
            (200, Some(media)),
            "{path}"
        );
        assert_eq!(response.header("x-content-type-options"), Some("nosniff"), "{path}");
        assert_eq!(response.header("cache-control"), Some("no-cache"), "{path}");
        let etag = response.header("etag").expect("an ETag").to_owned();
        let again = server.call("GET", path, &[("If-None-Match", &etag)], b"").await;
        assert_eq!(
            (again.status, again.header("etag"), again.body.len()),
            (304, Some(&*etag), 0),
            "{path}"
        );
        let changed = server.call("GET", path, &[("If-None-Match", "\"another\"")], b"").await;
        assert_eq!((changed.status, &changed.body), (200, &response.body), "{path}");
        let head = server.call("HEAD", path, &[], b"").await;
        assert_eq!(
            (head.status, head.header("content-type"), head.header("etag")),
            (200, Some(media), Some(&*etag)),
            "{path}"
        );
        assert_eq!(
            head.header("content-length"),
            Some(&*response.body.len().to_string()),
            "{path}"
        );
    }
}

/// Without the trailing slash, the page's relative links would resolve incorrectly.
#[tokio::test]
async fn page_without_trailing_slash_gets_a_relative_redirect() {
    let server = ApiTestServer::start().await;
    for name in ["admin", "docs", "redoc"] {
        let response = server.get(&format!("/kv-store/{name}")).await;
        assert_eq!(
            (response.status, response.header("location")),
            (308, Some(&*format!("{name}/"))),
            "{name}"
        );
        let page = server.get(&format!("/kv-store/{name}/")).await;
        assert_eq!(page.status, 200, "{name}");
        assert!(
            !String::from_utf8_lossy(&page.body).contains("=\"/"),
            "{name} has an absolute link"
        );
    }
}

#[tokio::test]
async fn pages_allow_only_get_and_head() {
    let server = ApiTestServer::start().await;
    for path in [
        "/",
        "/kv-store/docs/",
        "/kv-store/redoc/",
        "/kv-store/schema/",
        "/kv-store/assets/docs.js",
    ] {
        for method in ["PUT", "POST", "DELETE", "PATCH", "OPTIONS"] {
            let response = server.call(method, path, &[], b"").await;
            response.problem(405, "method-not-allowed");
            assert_eq!(response.header("allow"), Some("GET, HEAD"), "{method} {path}");
        }
        assert_eq!(server.call("HEAD", path, &[], b"").await.status, 200, "HEAD {path}");
    }
    for path in
        ["nothing", "", "../docs.js", "docs.html", "vendor/redoc/LICENSE", "DOCS.JS", "docs.js%00"]
    {
        server.get(&format!("/kv-store/assets/{path}")).await.problem(404, "unknown-path");
    }
}

#[tokio::test]
async fn landing_page_is_html_only_for_browsers() {
    let server = ApiTestServer::start().await;
    for accept in ["*/*", "application/json", "application/json, text/html;q=0.5", "text/plain"] {
        let response = server.call("GET", "/", &[("Accept", accept)], b"").await;
        assert_eq!(response.header("content-type"), Some("application/json"), "Accept: {accept}");
        assert_eq!(response.header("vary"), Some("Accept"), "Accept: {accept}");
        assert_eq!(response.json()["docs"], "/kv-store/docs/", "Accept: {accept}");
    }
    assert_eq!(page(&server, "/").await.header("vary"), Some("Accept"));
    let head = server.call("HEAD", "/", &[BROWSER], b"").await;
    assert_eq!((head.status, head.header("content-type")), (200, Some("text/html; charset=utf-8")));
}

#[tokio::test]
async fn sample_command_uses_the_requested_host() {
    let api = ApiOptions { allowed_hosts: vec!["kv.example".into()], ..ApiOptions::default() };
    let server = ApiTestServer::with(ApiTestConfig { api, ..ApiTestConfig::default() }).await;
    for host in ["localhost:8123", "127.0.0.1:9", "[::1]:8000", "kv.example"] {
        let html = server.call("GET", "/", &[BROWSER, ("Host", host)], b"").await.text();
        assert!(
            html.contains(&format!("curl -X PUT http://{host}/kv-store/v1/kv/hello/ ")),
            "{host}: {html}"
        );
        assert!(!html.contains("{{"), "{host}: a placeholder was not replaced in {html}");
        assert!(
            !html.contains("KVSTORE_TOKEN"),
            "the page should not mention a token if none is required"
        );
    }
    for host in ["<script>", "evil.example", "localhost:<b>"] {
        let response = server.call("GET", "/", &[BROWSER, ("Host", host)], b"").await;
        response.problem(421, "wrong-host");
        assert!(!response.text().contains(host), "{host} should not be echoed");
    }
    let http_10_page = server
        .raw(format!("GET / HTTP/1.0\r\n{}: {}\r\n\r\n", BROWSER.0, BROWSER.1).as_bytes())
        .await
        .text();
    assert!(
        http_10_page.contains("curl -X PUT http://127.0.0.1:8000/kv-store/v1/kv/hello/ "),
        "without a Host header, the page should use the node URL: {http_10_page}"
    );
}

#[tokio::test]
async fn sample_command_has_an_auth_header_if_a_token_is_required() {
    let server =
        ApiTestServer::with(ApiTestConfig { token: Some("s3cret"), ..ApiTestConfig::default() })
            .await;
    let html = page(&server, "/").await.text();
    assert!(html.contains("hello/ -H &quot;Authorization: Bearer $KVSTORE_TOKEN&quot;"), "{html}");
    assert!(!html.contains("s3cret"), "the page must not reveal the token");
}

#[tokio::test]
async fn landing_page_shows_the_redis_url_or_how_to_enable_it() {
    for (redis_listen, redis_uses_tls, host, expected) in [
        (None, false, "localhost", "--redis-listen 6379"),
        (Some("0.0.0.0:6380"), false, "kv.example:8000", "-u redis://kv.example:6380 GET"),
        (Some("[::]:6380"), true, "[::1]:8000", "-u rediss://[::1]:6380 GET"),
        (Some("127.0.0.2:6380"), false, "kv.example", "-u redis://127.0.0.2:6380 GET"),
        (Some("0.0.0.0:6380"), false, "<b>", "-u redis://&lt;b&gt;:6380 GET"),
    ] {
        let redis_listen = redis_listen.map(|address| address.parse().expect("an address"));
        let api = ApiOptions { redis_listen, redis_uses_tls, ..ApiOptions::default() };
        let config = ApiTestConfig { api, token: Some("s3cret"), ..ApiTestConfig::default() };
        let server = ApiTestServer::with(config).await;
        let html = server.call("GET", "/", &[BROWSER, ("Host", host)], b"").await.text();
        assert!(html.contains(expected), "{expected:?} is missing from {html}");
    }
}
