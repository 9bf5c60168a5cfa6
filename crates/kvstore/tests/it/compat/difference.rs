//! Compares a recorded response with the current one. Only content that was removed or changed
//! counts as a difference, because additions do not break existing clients.

use serde_json::Value;

use crate::docs::readme::normalized;

/// Appends to `found` the path of every part of a JSON value that was removed or changed.
pub(super) fn diff_json(path: &str, recorded: &Value, current: &Value, found: &mut Vec<String>) {
    match (recorded, current) {
        // Times, cursors and request IDs differ between the runs that share a recording.
        (Value::String(recorded), Value::String(current))
            if normalized(recorded) == normalized(current) => {}
        (Value::Object(recorded), Value::Object(current)) => {
            for (name, recorded) in recorded {
                let path = format!("{path}/{name}");
                match current.get(name) {
                    // `detail` is meant for people. Programs use `type`, `status` and the JSON
                    // pointers in `errors` (RFC 9457).
                    Some(Value::String(_)) if name == "detail" => {}
                    Some(current) => diff_json(&path, recorded, current, found),
                    None => found.push(format!("{path} is gone")),
                }
            }
        }
        (Value::Array(recorded), Value::Array(current)) if recorded.len() == current.len() => {
            for (index, (recorded, current)) in recorded.iter().zip(current).enumerate() {
                diff_json(&format!("{path}/{index}"), recorded, current, found);
            }
        }
        (Value::Array(recorded), Value::Array(current)) => {
            found.push(format!("{path} had {} elements, has {}", recorded.len(), current.len()))
        }
        _ if recorded == current => {}
        _ => found.push(format!(
            "{path} was {}, is {}",
            abbreviate(&recorded.to_string()),
            abbreviate(&current.to_string())
        )),
    }
}

/// Returns the first 80 characters of `text` on a single line.
pub(super) fn abbreviate(text: &str) -> String {
    let text = text.replace('\n', "⏎");
    match text.char_indices().nth(80) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

#[test]
fn response_may_gain_fields_but_not_lose_them() {
    let differences = |recorded: &str, current: &str| {
        let mut found = Vec::new();
        diff_json(
            "",
            &serde_json::from_str(recorded).expect("JSON"),
            &serde_json::from_str(current).expect("JSON"),
            &mut found,
        );
        found
    };
    for (recorded, current) in [
        (r#"{"a":1}"#, r#"{"b":[],"a":1}"#),
        (r#"[{"detail":"old"}]"#, r#"[{"detail":"new","more":1}]"#),
    ] {
        assert_eq!(differences(recorded, current), Vec::<String>::new(), "{recorded} to {current}");
    }
    for (recorded, current, difference) in [
        (r#"{"a":{"b":1}}"#, r#"{"a":{}}"#, "/a/b is gone"),
        (r#"{"a":1}"#, r#"{"a":"1"}"#, "/a was 1, is \"1\""),
        (r#"{"a":null}"#, r#"{"a":0}"#, "/a was null, is 0"),
        ("[1]", "[1,2]", " had 1 elements, has 2"),
    ] {
        assert_eq!(differences(recorded, current), [difference], "{recorded} to {current}");
    }
}
