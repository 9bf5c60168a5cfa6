//! Generates `openapi.json`, which the server embeds, and the manual's REST reference. Also checks
//! the conversion to YAML.
#![cfg(test)]

use std::{
    fs,
    path::{Path, PathBuf},
};

use utoipa::OpenApi;

use super::{ApiDescription, markdown};
use crate::views::json_to_yaml;

const TEMPLATE: &str = "crates/api/src/openapi/rest-api.md.in";

#[test]
fn openapi_json_is_up_to_date() {
    assert_file("crates/api/openapi.json", &ApiDescription::openapi().to_pretty_json().unwrap());
}

#[test]
fn rest_reference_is_up_to_date() {
    assert_file("docs/reference/rest-api.md", &markdown::render(&document(), &read(TEMPLATE)));
}

#[test]
fn every_operation_has_an_example() {
    let document = document();
    let missing = markdown::missing_examples(&document, &read(TEMPLATE));
    assert!(missing.is_empty(), "add a curl command and its output to {TEMPLATE} for {missing:?}");
}

#[test]
fn every_parameter_body_schema_and_field_has_a_description() {
    fn undescribed(path: &str, part: &serde_json::Value, missing: &mut Vec<String>) {
        let (parent, name) = path.rsplit_once('/').unwrap();
        let lists = ["/properties", "/parameters", "/x-parameters", "/components/schemas"];
        let needs_one = name == "requestBody" || lists.iter().any(|list| parent.ends_with(list));
        // The description of a nullable reference is on its first alternative.
        let description = part.get("description").or_else(|| part.pointer("/oneOf/0/description"));
        if needs_one && description.and_then(|text| text.as_str()).is_none_or(str::is_empty) {
            missing.push(path.to_owned());
        }

        for (name, child) in part.as_object().into_iter().flatten() {
            undescribed(&format!("{path}/{name}"), child, missing);
        }
        for (index, child) in part.as_array().into_iter().flatten().enumerate() {
            undescribed(&format!("{path}/{index}"), child, missing);
        }
    }

    let mut missing = Vec::new();
    undescribed("/", &serde_json::to_value(ApiDescription::openapi()).unwrap(), &mut missing);
    assert!(missing.is_empty(), "add a doc comment to each of {missing:#?}");
}

#[test]
fn example_must_request_its_endpoint_and_show_output() {
    let document = document();
    let is_missing =
        |template: &str| markdown::missing_examples(&document, template).contains(&"livez");
    let valid = "@operation livez\n```sh\ncurl http://host/livez\n```\n```text\nok\n```\n";
    assert!(!is_missing(valid));

    for (part, replacement) in [
        ("@operation livez", "@operation readyz"),
        ("/livez", "/readyz"),
        ("/livez", "/livez/more"),
        ("curl", "curl -X POST"),
        ("curl", "# curl"),
        ("```text\nok\n```\n", ""),
    ] {
        assert!(is_missing(&valid.replace(part, replacement)), "{part:?} as {replacement:?}");
    }
}

#[test]
fn converted_yaml_matches_the_generated_yaml() {
    let model = ApiDescription::openapi();
    let converted = json_to_yaml(model.to_pretty_json().unwrap().as_bytes()).unwrap();
    assert!(converted == model.to_yaml().unwrap(), "the conversion to YAML changed the document");
}

fn document() -> yaml_serde::Value {
    serde_json::from_str(&ApiDescription::openapi().to_json().unwrap()).unwrap()
}

/// Asserts that the file has this content, after rewriting the file if `UPDATE_REFERENCE` is set.
#[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
fn assert_file(name: &str, content: &str) {
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        fs::write(repository_path(name), content).unwrap();
    }
    assert!(read(name) == content, "{name} is out of date. Run `make reference`.");
}

fn read(name: &str) -> String {
    fs::read_to_string(repository_path(name)).unwrap()
}

fn repository_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(name)
}
