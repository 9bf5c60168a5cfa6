//! Measures the value of an item as the server does, without the escapes of JSON.

use crate::json::RawFields;

/// Returns the decoded size of an item's value, or `None` if the whole item is within `limit`.
pub(crate) fn large_value_bytes(item: &[u8], limit: usize) -> Option<usize> {
    if item.len() <= limit {
        return None;
    }

    let item = RawFields::parse(str::from_utf8(item).ok()?)?;
    let value = item.get("value")?;
    let Ok(text) = serde_json::from_str::<String>(value) else {
        // A JSON document is stored as it is written.
        return Some(value.len());
    };

    let is_base64 = item.get("encoding") == Some("\"base64\"");
    Some(if is_base64 { base64_decoded_len(&text) } else { text.len() })
}

fn base64_decoded_len(digits: &str) -> usize {
    digits.trim_end_matches('=').len() * 3 / 4
}
