//! Tests for what generated clients need: the simplified OpenAPI document, and a null TTL.

use serde_json::{Value, json};

use crate::support::ApiTestServer;

const STANDARD: &str = "/kv-store/schema/";
const SIMPLIFIED: &str = "/kv-store/schema/?simplified=true";

#[tokio::test]
async fn simplified_document_has_no_unions_or_dangling_references() {
    let document = simplified(&ApiTestServer::start().await).await;
    let mut pending = vec![&document];
    while let Some(part) = pending.pop() {
        let types = part["type"].as_array().into_iter().flatten();
        let is_union = part["oneOf"].is_array()
            || part["anyOf"].is_array()
            || types.filter(|name| **name != "null").count() > 1;
        assert!(!is_union, "add a rule to views/schema/simplified.rs for {part}");
        if let Some(reference) = part["$ref"].as_str() {
            let target = document.pointer(reference.trim_start_matches('#'));
            assert!(target.is_some(), "{reference} does not exist");
        }
        match part {
            Value::Array(items) => pending.extend(items),
            Value::Object(fields) => pending.extend(fields.values()),
            _ => {}
        }
    }
}

#[tokio::test]
async fn simplified_document_keeps_operations_and_descriptions() {
    let server = ApiTestServer::start().await;
    let standard = server.get(STANDARD).await.json();
    let document = simplified(&server).await;
    assert_eq!(operations(&document), operations(&standard));

    let schemas = &document["components"]["schemas"];
    for part in ["/PatchBody", "/PutBody/properties/ttl", "/BatchItem/properties/if_match"] {
        let original = standard["components"]["schemas"].pointer(part).unwrap();
        assert_eq!(schemas.pointer(part).unwrap()["description"], original["description"]);
    }
    assert_eq!(schemas["DoneItem"]["required"], json!(["key"]));
    let record_types = &schemas["GroupRecord"]["properties"]["type"]["enum"];
    assert_eq!(*record_types, json!(["stream", "group", "consumer", "pending"]));
}

#[tokio::test]
async fn simplified_parameter_selects_the_document_in_both_formats() {
    let server = ApiTestServer::start().await;
    let response = server.call("GET", SIMPLIFIED, &[("Accept", "application/yaml")], b"").await;
    assert_eq!(response.header("content-type"), Some("application/yaml"));
    let yaml: Value = yaml_serde::from_slice(&response.body).unwrap();
    assert!(yaml == simplified(&server).await, "the YAML differs from the JSON");

    let standard = server.get("/kv-store/schema/?simplified=false").await.json();
    assert!(standard == server.get(STANDARD).await.json(), "expected the standard document");
    server.get("/kv-store/schema/?simplified=yes").await.problem(400, "bad-query");
}

#[tokio::test]
async fn put_treats_a_null_ttl_as_absent() {
    let server = ApiTestServer::start().await;
    let path = "/kv-store/v1/kv/a/";
    // Text and other JSON values have separate parsers.
    for value in [json!("x"), json!(1)] {
        let entry = server.put_json(path, r#"{"value": "x", "ttl": 60}"#).await.json();
        for expires_at in [None, Some(&entry["expires_at"])] {
            let mut body = json!({ "value": value, "ttl": null });
            if let Some(time) = expires_at {
                body["expires_at"] = time.clone();
            }
            let response = server.put_json(path, &body.to_string()).await;
            assert_eq!(response.status, 200, "{body}");
            assert_eq!(response.json().get("expires_at"), expires_at, "{body}");
        }
    }
    let form = [("Content-Type", "application/x-www-form-urlencoded")];
    let raw = server.call("PUT", path, &form, br#"{"value": "x", "ttl": null}"#).await;
    assert_eq!(raw.status, 200);
}

async fn simplified(server: &ApiTestServer) -> Value {
    let response = server.get(SIMPLIFIED).await;
    assert_eq!(response.status, 200);
    assert!(!response.body.is_empty(), "views/schema/simplified.rs refers to a missing part");
    response.json()
}

fn operations(document: &Value) -> Vec<String> {
    let mut names = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            names.push(format!("{method} {path} {}", operation["operationId"]));
        }
    }
    names
}
