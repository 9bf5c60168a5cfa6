//! Implements `--json`, which stores string values that contain valid JSON as JSON documents.

use serde::Deserialize;
use serde_json::value::RawValue;

#[derive(Deserialize)]
struct DocumentItem<'a> {
    #[serde(borrow)]
    key: &'a RawValue,
    value: String,
    encoding: Option<&'a RawValue>,
    content_type: Option<&'a RawValue>,
    ttl: Option<&'a RawValue>,
}

/// Returns the item with its string value replaced by the JSON that it contains, or `None` if the
/// value should remain a string.
pub(super) fn convert_to_document(item: &[u8]) -> Option<Vec<u8>> {
    let DocumentItem { key, value, encoding, content_type, ttl } =
        serde_json::from_slice(item).ok()?;
    let document: &RawValue = serde_json::from_str(&value).ok()?;
    if encoding.is_some() || content_type.is_some() || document.get().starts_with('"') {
        return None;
    }
    let ttl = ttl.map_or(String::new(), |ttl| format!(",\"ttl\":{}", ttl.get()));
    Some(format!("{{\"key\":{},\"value\":{}{ttl}}}", key.get(), document.get()).into_bytes())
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
