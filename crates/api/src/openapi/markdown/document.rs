//! Reads parts of the OpenAPI document. A missing part counts as empty.

// Unlike the `Value` of serde_json, this one keeps the order of fields.
use yaml_serde::Value;

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_sequence().into_iter().flatten()
}

pub(super) fn fields(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    value.as_mapping().into_iter().flatten().map(|(name, field)| (text(name), field))
}

pub(super) fn description(part: &Value) -> String {
    // The description of a nullable reference is on its first alternative.
    text(part.get("description").unwrap_or(&part["oneOf"][0]["description"])).to_owned()
}

pub(super) fn referenced_name(part: &Value) -> Option<&str> {
    part["$ref"].as_str()?.rsplit('/').next()
}
