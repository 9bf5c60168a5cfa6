//! Tests for the health endpoint, metrics, the index, CORS, and the OpenAPI document.

use std::sync::Arc;

use kvstore_api::ApiOptions;
use metrics_exporter_prometheus::PrometheusBuilder;
use serde_json::Value;

use crate::support::{ApiTestConfig, ApiTestServer};

#[tokio::test]
async fn health_response_matches_the_documented_format() {
    let server = ApiTestServer::start().await;
    let response = server.get("/kv-store/v1/health/").await;
    assert_eq!(response.status, 200);
    let health = response.json();
    assert_eq!(health["status"], "healthy");
    let cluster = &health["cluster"];
    assert_eq!(
        (cluster["replication_enabled"].as_bool(), cluster["total_nodes"].as_u64()),
        (Some(false), Some(1))
    );
    assert_eq!(
        (cluster["has_quorum"].as_bool(), cluster["can_accept_writes"].as_bool()),
        (Some(true), Some(true))
    );
    assert_eq!(cluster["leader"], "http://127.0.0.1:8000/kv-store/v1");
    assert_eq!(health["storage"]["state"], "ready");
    assert!(health["storage"]["latency_ms"].is_f64(), "{health}");
    assert_eq!(server.get("/readyz").await.text(), "ready\n");
    assert_eq!(server.get("/livez/").await.text(), "ok\n");
    assert_eq!(server.get("/").await.json()["schema"], "/kv-store/schema/");
}

#[tokio::test]
async fn metrics_count_operations_by_status() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let handle = recorder.handle();
    // This is the only test in this binary that installs a global recorder.
    metrics::set_global_recorder(recorder).expect("no other recorder");
    let api =
        ApiOptions { render_metrics: Arc::new(move || handle.render()), ..ApiOptions::default() };
    let server = ApiTestServer::with(ApiTestConfig { api, ..ApiTestConfig::default() }).await;
    server.put("/kv-store/v1/kv/m/", "x").await;
    server.get("/kv-store/v1/kv/m/").await;
    server.get("/kv-store/v1/kv/m-none/").await;
    let response = server.get("/metrics").await;
    assert!(response.header("content-type").unwrap().starts_with("text/plain"));
    let text = response.text();
    for line in [
        "kvstore_requests_total{operation=\"put_value\",status=\"201\"}",
        "kvstore_requests_total{operation=\"read_value\",status=\"200\"}",
        "kvstore_requests_total{operation=\"read_value\",status=\"404\"}",
        "kvstore_request_duration_seconds_count{operation=\"read_value\"}",
        "kvstore_requests_in_flight",
        "kvstore_in_flight_bytes",
        "kvstore_connections",
        "kvstore_connections_evicted_total",
        "kvstore_connections_refused_total",
    ] {
        assert!(text.lines().any(|found| found.starts_with(line)), "{line} in\n{text}");
    }
    assert!(!text.contains("m-none"), "metrics should not contain keys");
}

#[tokio::test]
async fn openapi_document_is_served_as_json_and_yaml() {
    let server = ApiTestServer::start().await;
    let response = server.get("/kv-store/schema/").await;
    assert_eq!(response.header("content-type"), Some("application/json"));
    let document = response.json();
    assert_eq!(document["openapi"], "3.1.0");
    assert!(
        response.text() == include_str!("../../openapi.json"),
        "the response differs from openapi.json"
    );
    for accept in ["application/yaml", "text/yaml", "application/json;q=0.5, application/yaml"] {
        let yaml = server.call("GET", "/kv-store/schema", &[("Accept", accept)], b"").await;
        assert_eq!(yaml.header("content-type"), Some("application/yaml"), "Accept: {accept}");
        assert!(yaml.text().starts_with("openapi: 3.1.0"), "{}", yaml.text());
    }
}

#[tokio::test]
async fn cors_is_disabled_by_default() {
    let origin = [("Origin", "https://app.example")];
    let server = ApiTestServer::start().await;
    assert_eq!(
        server.call("GET", "/livez", &origin, b"").await.header("access-control-allow-origin"),
        None
    );
    let api =
        ApiOptions { cors_origins: vec!["https://app.example".into()], ..ApiOptions::default() };
    let server = ApiTestServer::with(ApiTestConfig { api, ..ApiTestConfig::default() }).await;
    let response = server.call("GET", "/livez", &origin, b"").await;
    assert_eq!(response.header("access-control-allow-origin"), Some("https://app.example"));
    assert!(response.header("access-control-expose-headers").unwrap().contains("etag"));
    let preflight = [
        ("Origin", "https://app.example"),
        ("Access-Control-Request-Method", "PUT"),
        ("Access-Control-Request-Headers", "if-match"),
    ];
    let response = server.call("OPTIONS", "/kv-store/v1/kv/a/", &preflight, b"").await;
    assert_eq!(response.status, 200);
    assert!(response.header("access-control-allow-methods").unwrap().contains("PUT"));
    let other = server.call("GET", "/livez", &[("Origin", "https://evil.example")], b"").await;
    assert_eq!(other.header("access-control-allow-origin"), None);
}

/// A missing header would break a feature in browsers. For example, a page can resume a change
/// stream only if the browser may send `Last-Event-ID`.
#[tokio::test]
async fn cors_allows_every_header_that_the_api_reads() {
    let api =
        ApiOptions { cors_origins: vec!["https://app.example".into()], ..ApiOptions::default() };
    let server = ApiTestServer::with(ApiTestConfig { api, ..ApiTestConfig::default() }).await;
    let document = server.get("/kv-store/schema/").await.json();
    let preflight = [("Origin", "https://app.example"), ("Access-Control-Request-Method", "GET")];
    let response = server.call("OPTIONS", "/kv-store/v1/changes/", &preflight, b"").await;
    let allowed: Vec<_> = response
        .header("access-control-allow-headers")
        .unwrap()
        .split(',')
        .map(str::trim)
        .collect();
    let mut seen = 0;
    for (name, operation) in operations(&document) {
        for parameter in operation["parameters"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|parameter| parameter["in"] == "header")
        {
            let header = parameter["name"].as_str().unwrap().to_lowercase();
            assert!(
                allowed.contains(&&*header),
                "{name} reads {header}, but CORS allows only {allowed:?}"
            );
            seen += usize::from(header == "last-event-id");
        }
    }
    assert!(seen > 0, "the document does not have Last-Event-ID");
}

#[tokio::test]
async fn head_is_get_without_a_body() {
    let server = ApiTestServer::start().await;
    for path in ["/metrics", "/kv-store/v1/changes/", "/kv-store/v1/health/", "/kv-store/v1/kv/"] {
        let (head, get) = (server.call("HEAD", path, &[], b"").await, server.get(path).await);
        assert_eq!(
            (head.status, head.header("content-type")),
            (get.status, get.header("content-type")),
            "{path}"
        );
    }
    let archive = server.call("HEAD", "/kv-store/v1/backup/", &[], b"").await;
    assert_eq!((archive.status, archive.header("content-type")), (200, Some("application/x-tar")));
}

/// Returns the target of `part` if it is a `$ref`, and otherwise `part` itself.
fn resolved<'a>(document: &'a Value, part: &'a Value) -> &'a Value {
    let Some(reference) = part["$ref"].as_str() else { return part };
    document
        .pointer(reference.trim_start_matches('#'))
        .unwrap_or_else(|| panic!("{reference} does not exist"))
}

/// Returns every operation in the document with its method and path.
fn operations(document: &Value) -> Vec<(String, &Value)> {
    let paths = document["paths"].as_object().unwrap().iter();
    let operations = paths.flat_map(|(path, item)| {
        item.as_object().unwrap().iter().map(move |(method, operation)| {
            (format!("{} {path}", method.to_uppercase()), operation)
        })
    });
    operations.collect()
}

#[tokio::test]
async fn every_body_in_the_document_has_an_example() {
    let server = ApiTestServer::start().await;
    let document = server.get("/kv-store/schema/").await.json();
    let mut seen = 0;
    for (name, operation) in operations(&document) {
        let responses = operation["responses"].as_object().unwrap();
        let response_bodies = responses
            .iter()
            .map(|(status, response)| (status.as_str(), &resolved(&document, response)["content"]));
        for (location, content) in
            response_bodies.chain([("request", &operation["requestBody"]["content"])])
        {
            for (media, content) in content.as_object().into_iter().flatten() {
                seen += 1;
                assert!(
                    content["examples"].as_object().is_some_and(|example| !example.is_empty()),
                    "{name}, {location}, {media}: no example"
                );
                for example in content["examples"]
                    .as_object()
                    .unwrap()
                    .values()
                    .filter(|_| media == "application/problem+json")
                {
                    assert_eq!(
                        resolved(&document, example)["value"]["status"].to_string(),
                        location,
                        "{name}: {example}"
                    );
                }
            }
        }
        let ok = responses
            .iter()
            .find(|(status, _)| status.starts_with('2'))
            .map(|(_, response)| response);
        assert!(
            ok.is_some_and(|response| response["headers"]["X-Request-Id"].is_object()),
            "{name}: the success response has no headers"
        );
        assert!(
            operation["summary"].as_str().is_some_and(|summary| !summary.is_empty()),
            "{name}: no summary"
        );
    }
    assert!(seen > 100, "only {seen} bodies found");
}

#[tokio::test]
async fn problems_are_described_once() {
    let server = ApiTestServer::start().await;
    let document = server.get("/kv-store/schema/").await.json();
    for (name, operation) in operations(&document) {
        for (status, response) in operation["responses"].as_object().unwrap() {
            let problem =
                &resolved(&document, response)["content"]["application/problem+json"]["schema"];
            assert!(
                problem.is_null() || problem["$ref"] == "#/components/schemas/Problem",
                "{name}, {status}: {problem}"
            );
            let is_public = operation["security"] == serde_json::json!([{}]);
            assert!(status != "401" || !is_public, "{name} is public but documents a 401");
        }
    }
    let introduction = document["info"]["description"].as_str().unwrap();
    for example in document["components"]["examples"].as_object().unwrap().values() {
        let slug = example["value"]["type"].as_str().unwrap();
        assert!(introduction.contains(slug), "{slug} is not in the description");
    }
    assert!(
        !document["paths"].as_object().unwrap().keys().any(|path| path.contains('*')),
        "OpenAPI paths must not contain wildcards"
    );
}

/// The documented examples of values, pages and batches must match real responses, except for
/// timestamps and numbers.
#[tokio::test]
async fn examples_match_real_responses() {
    fn normalize(value: &Value) -> Value {
        match value {
            Value::Object(map) => {
                map.iter().map(|(name, value)| (name.clone(), normalize(value))).collect()
            }
            Value::Array(list) => list.iter().map(normalize).collect(),
            Value::String(text) if text.starts_with("2026-11-22T2") => "a time".into(),
            Value::Number(_) => "a number".into(),
            other => other.clone(),
        }
    }
    let server = ApiTestServer::start().await;
    let document = server.get("/kv-store/schema/").await.json();
    let examples = |method: &str, path: &str, location: &str| -> Value {
        let operation = &document["paths"][path][method];
        let body = if location == "request" {
            &operation["requestBody"]
        } else {
            &operation["responses"][location]
        };
        body["content"]["application/json"]["examples"].clone()
    };
    let text = |value: &Value| value["value"].to_string();

    let (put, path) =
        (examples("put", "/kv-store/v1/kv/{key}/", "request"), "/kv-store/v1/kv/user:1/");
    let response = server.put_json(path, &text(&put["a_text"])).await;
    let example = examples("put", "/kv-store/v1/kv/{key}/", "201");
    assert_eq!(
        (response.status, normalize(&response.json())),
        (201, normalize(&example["created"]["value"]))
    );
    let read = examples("get", "/kv-store/v1/kv/{key}/", "200");
    assert_eq!(normalize(&server.get(path).await.json()), normalize(&read["a_text"]["value"]));
    assert_eq!(server.put_json("/kv-store/v1/kv/logo/", &text(&put["base64"])).await.status, 201);
    assert_eq!(
        normalize(&server.get("/kv-store/v1/kv/logo/").await.json()),
        normalize(&read["base64"]["value"])
    );
    assert_eq!(
        server.put_json("/kv-store/v1/kv/user:2/", r#"{"value": "Grace"}"#).await.status,
        201
    );
    let pages = examples("get", "/kv-store/v1/kv/", "200");
    for (query, name) in [
        ("prefix=user&limit=1", "a_page"),
        ("prefix=user&cursor=user:1", "last_page"),
        ("prefix=user&keys_only=true", "keys_only"),
    ] {
        let response = server.get(&format!("/kv-store/v1/kv/?{query}")).await;
        assert_eq!(normalize(&response.json()), normalize(&pages[name]["value"]), "{name}");
    }
    let batch = examples("post", "/kv-store/v1/kv/batch/", "request");
    let response = server.post_json("/kv-store/v1/kv/batch/", &text(&batch["a_batch"])).await;
    assert_eq!(
        normalize(&response.json()),
        normalize(&examples("post", "/kv-store/v1/kv/batch/", "200")["entries"]["value"])
    );
    let read_request =
        examples("post", "/kv-store/v1/read/", "request")["keys"]["value"].to_string();
    assert_eq!(server.post_json("/kv-store/v1/read/", &read_request).await.status, 200);
    let health = server.get("/kv-store/v1/health/").await.json();
    let example = &examples("get", "/kv-store/v1/health/", "200")["healthy"]["value"];
    assert_eq!(health["cluster"], example["cluster"]);
    let index = server.get("/").await.json();
    assert_eq!(index, examples("get", "/", "200")["paths"]["value"]);
}

#[tokio::test]
async fn every_tag_is_declared() {
    let document = ApiTestServer::start().await.get("/kv-store/schema/").await.json();
    for (name, operation) in operations(&document) {
        assert!(
            document["tags"]
                .as_array()
                .unwrap()
                .iter()
                .any(|tag| tag["name"] == operation["tags"][0]),
            "{name}"
        );
    }
}

/// Swagger UI preselects the first example of each operation, and PUT and PATCH use the same
/// example key, so a user who tries both in order must not get an error.
#[tokio::test]
async fn first_patch_example_applies_to_the_first_put_example() {
    let server = ApiTestServer::start().await;
    let document = server.get("/kv-store/schema/").await.json();
    for (method, status) in [("put", 201), ("patch", 200)] {
        let examples = &document["paths"]["/kv-store/v1/kv/{key}/"][method]["requestBody"]["content"]
            ["application/json"]["examples"];
        let body = examples.as_object().unwrap().values().next().unwrap()["value"].to_string();
        let response = server
            .call(
                &method.to_uppercase(),
                "/kv-store/v1/kv/a/",
                &[("Content-Type", "application/json")],
                body.as_bytes(),
            )
            .await;
        assert_eq!(response.status, status, "{method} {body}: {}", response.text());
    }
}
