//! Implements `--json`, which stores string values that contain valid JSON as JSON documents.

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::json;

#[derive(Deserialize)]
struct DocumentItem<'a> {
    value: String,
    #[serde(borrow)]
    encoding: Option<&'a RawValue>,
    content_type: Option<&'a RawValue>,
}

/// Returns the item with its string value replaced by the JSON that it contains, or `None` if the
/// value should remain a string.
pub(super) fn convert_to_document(item: &[u8]) -> Option<Vec<u8>> {
    let DocumentItem { value, encoding, content_type } = serde_json::from_slice(item).ok()?;
    let document: &RawValue = serde_json::from_str(&value).ok()?;
    if encoding.is_some() || content_type.is_some() || document.get().starts_with('"') {
        return None;
    }
    json::replace_field(item, "value", document.get())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_string_is_converted_without_reformatting() {
        let convert = |item: &str| {
            convert_to_document(item.as_bytes()).map(|item| String::from_utf8(item).expect("UTF-8"))
        };
        assert_eq!(
            convert(r#"{"key":"a","value":"{\"b\":1.10}","ttl":5}"#).as_deref(),
            Some(r#"{"key":"a","value":{"b":1.10},"ttl":5}"#)
        );
        assert_eq!(
            convert(r#"{"key":"a","value":"17"}"#).as_deref(),
            Some(r#"{"key":"a","value":17}"#)
        );
        for text in [
            r#"{"key":"a","value":"Ada"}"#,
            r#"{"key":"a","value":"\"Ada\""}"#,
            r#"{"key":"a","value":"MTc=","encoding":"base64"}"#,
            r#"{"key":"a","value":17}"#,
        ] {
            assert_eq!(convert(text), None, "{text}");
        }
    }
}
