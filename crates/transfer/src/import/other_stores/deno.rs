//! Translates an entry that Deno's kv-utils has exported.

use std::collections::BTreeMap;

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE, URL_SAFE_NO_PAD},
};
use kvstore_types::limits::JSON_DEPTH_MAX;
use serde::Deserialize;
use serde_json::{Value, value::RawValue};

use super::translated::{TranslateError, TranslatedItem, invalid_value};

/// The depth of a value that is not inside an array or object.
const TOP_LEVEL: usize = 0;

/// An entry of Deno's kv-utils. The key is a list of parts, and every part and value names its
/// JavaScript type. This example becomes the key `users/7` with the value `"Ada"`:
///
/// ```text
/// {"key": [{"type": "string", "value": "users"}, {"type": "number", "value": 7}],
///  "value": {"type": "string", "value": "Ada"}}
/// ```
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DenoItem<'a> {
    #[serde(borrow)]
    key: Vec<DenoValue<'a>>,
    #[serde(borrow)]
    value: DenoValue<'a>,
    #[serde(rename = "versionstamp")]
    _versionstamp: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DenoValue<'a> {
    r#type: String,
    /// `None` for the type `undefined`.
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    /// The size of a binary value.
    #[serde(rename = "byteLength")]
    byte_length: Option<usize>,
}

impl DenoItem<'_> {
    pub(super) fn translate(&self) -> Result<TranslatedItem, TranslateError> {
        let parts = self.key.iter().map(DenoValue::text).collect::<Result<Vec<_>, _>>()?;
        let key = Value::String(parts.join("/"));

        let item = match self.value.r#type.as_str() {
            "Uint8Array" | "ArrayBuffer" => {
                let value = Value::String(STANDARD.encode(self.value.bytes()?));
                format!("{{\"key\":{key},\"value\":{value},\"encoding\":\"base64\"}}")
            }
            "undefined" => return Err(unsupported_type("undefined")),
            _ => format!("{{\"key\":{key},\"value\":{}}}", self.value.document(TOP_LEVEL)?),
        };
        Ok(TranslatedItem { item, losses: Vec::new() })
    }
}

impl DenoValue<'_> {
    fn raw(&self) -> &str {
        self.value.map_or("null", RawValue::get)
    }

    /// Converts one part of a Deno key to a string.
    fn text(&self) -> Result<String, TranslateError> {
        match self.r#type.as_str() {
            "string" | "bigint" => serde_json::from_str(self.raw())
                .map_err(|error| TranslateError::Invalid(format!("invalid key: {error}"))),
            // `NaN` and the infinities are written as strings.
            "number" | "boolean" => Ok(self.raw().trim_matches('"').to_owned()),
            other => Err(TranslateError::Unsupported(format!(
                "the key has a part of type {other}, which cannot be converted to a string"
            ))),
        }
    }

    /// Decodes a binary value, which may use any of three base64 variants.
    fn bytes(&self) -> Result<Vec<u8>, TranslateError> {
        let text: String = serde_json::from_str(self.raw()).map_err(invalid_value)?;
        let bytes = [&URL_SAFE_NO_PAD, &URL_SAFE, &STANDARD]
            .iter()
            .find_map(|engine| engine.decode(&text).ok())
            .ok_or_else(|| TranslateError::Invalid("the value is not valid base64".into()))?;

        if self.byte_length.is_some_and(|length| length != bytes.len()) {
            return Err(TranslateError::Invalid("the value does not match its byteLength".into()));
        }
        Ok(bytes)
    }

    /// Converts the value to a JSON document. Fails if any nested value has no JSON equivalent.
    /// As in `JSON.stringify`, an undefined field is omitted and an undefined element becomes null.
    /// `depth` is the number of arrays and objects around the value.
    fn document(&self, depth: usize) -> Result<String, TranslateError> {
        if depth > JSON_DEPTH_MAX {
            return Err(TranslateError::Invalid(format!(
                "the value is nested more than {JSON_DEPTH_MAX} levels deep"
            )));
        }

        match self.r#type.as_str() {
            "number" if self.raw().starts_with('"') => Err(TranslateError::Unsupported(format!(
                "the value has the number {}, which JSON cannot hold",
                self.raw()
            ))),
            "string" | "bigint" | "KvU64" | "Date" | "number" | "boolean" | "null" => {
                Ok(self.raw().to_owned())
            }
            "undefined" => Ok("null".to_owned()),
            "Array" => self.array_document(depth),
            "object" => self.object_document(depth),
            other => Err(unsupported_type(other)),
        }
    }

    fn array_document(&self, depth: usize) -> Result<String, TranslateError> {
        let elements: Vec<DenoValue<'_>> =
            serde_json::from_str(self.raw()).map_err(invalid_value)?;
        let elements = elements
            .iter()
            .map(|element| element.document(depth + 1))
            .collect::<Result<Vec<_>, _>>()?;
        Ok(format!("[{}]", elements.join(",")))
    }

    fn object_document(&self, depth: usize) -> Result<String, TranslateError> {
        let fields: BTreeMap<String, DenoValue<'_>> =
            serde_json::from_str(self.raw()).map_err(invalid_value)?;

        let mut members = Vec::new();
        for (name, value) in fields {
            if value.r#type != "undefined" {
                members.push(format!("{}:{}", Value::from(name), value.document(depth + 1)?));
            }
        }
        Ok(format!("{{{}}}", members.join(",")))
    }
}

fn unsupported_type(kind: &str) -> TranslateError {
    TranslateError::Unsupported(format!(
        "the value has the Deno type {kind}, which kvstore does not support"
    ))
}
