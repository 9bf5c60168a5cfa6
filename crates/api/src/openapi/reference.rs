//! Generates `openapi.json`, which the server embeds, and checks its conversion to YAML.
#![cfg(test)]

use std::{fs, path::Path};

use utoipa::OpenApi;

use super::ApiDescription;
use crate::views::json_to_yaml;

#[test]
fn openapi_json_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("openapi.json");
    let json = ApiDescription::openapi().to_pretty_json().unwrap();
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        fs::write(&path, &json).unwrap();
    }
    assert!(
        fs::read_to_string(&path).unwrap() == json,
        "crates/api/openapi.json is out of date. Run `make reference`."
    );
}

#[test]
fn converted_yaml_matches_the_generated_yaml() {
    let model = ApiDescription::openapi();
    let converted = json_to_yaml(model.to_pretty_json().unwrap().as_bytes()).unwrap();
    assert!(converted == model.to_yaml().unwrap(), "the conversion to YAML changed the document");
}
