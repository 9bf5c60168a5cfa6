//! Compares a recorded response with the current one. Only content that was removed or changed
//! counts as a difference, because additions do not break existing clients.

use serde_json::Value;

use crate::docs::readme::normalized;

/// Numeric fields whose values are not compared, because they are measurements or depend on the
/// number of earlier writes.
const VARYING_FIELDS: &[&str] = &[
    "applied_revision",
    "bytes",
    "disk_free_bytes",
    "disk_used_bytes",
    "files",
    "latency_ms",
    "revision",
    "seconds",
];

/// The versions of kvstore that a recording may contain, and that of this build.
const VERSIONS: [&str; 3] = ["0.1.0", "0.2.0", env!("CARGO_PKG_VERSION")];

/// Hides the version of kvstore in a command's output or in a metric's labels.
pub(super) fn without_version(text: &str) -> String {
    VERSIONS.iter().fold(text.to_owned(), |text, version| {
        text.replace(&format!("kvstore {version}"), "kvstore <version>")
            .replace(&format!("version=\"{version}\""), "version=\"<version>\"")
    })
}

/// Appends to `found` the path of every part of a JSON value that was removed or changed.
pub(super) fn diff_json(path: &str, recorded: &Value, current: &Value, found: &mut Vec<String>) {
    match (recorded, current) {
        (Value::String(recorded), Value::String(current))
            if normalized(recorded) == normalized(current) => {}
        (Value::String(recorded), Value::String(current))
            if prefix_before_secret(recorded)
                .is_some_and(|recorded| Some(recorded) == prefix_before_secret(current)) => {}
        (Value::String(recorded), Value::String(current))
            if [recorded, current].iter().all(|text| VERSIONS.contains(&text.as_str())) => {}
        (Value::Object(recorded), Value::Object(current)) => {
            for (name, recorded) in recorded {
                let path = format!("{path}/{name}");
                match current.get(name) {
                    // `detail` is meant for people. Programs use `type`, `status` and the JSON
                    // pointers in `errors` (RFC 9457).
                    Some(Value::String(_)) if name == "detail" => {}
                    // The commit depends on the build.
                    Some(Value::String(_)) if path == "/commit" => {}
                    Some(Value::Number(_))
                        if recorded.is_number() && VARYING_FIELDS.contains(&&**name) => {}
                    Some(current) => diff_json(&path, recorded, current, found),
                    None => found.push(format!("{path} is gone")),
                }
            }
        }
        // A list of named items may gain items and may be reordered.
        (Value::Array(recorded), Value::Array(current))
            if let Some(names) = names(recorded).filter(|names| !names.is_empty()) =>
        {
            let current = self::names(current).unwrap_or_default();
            for (name, recorded) in names {
                let path = format!("{path}[{name}]");
                match current.iter().find(|(known, _)| *known == name) {
                    Some((_, current)) => diff_json(&path, recorded, current, found),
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

/// Returns the prefix of a token or signed URL that is the same in every run.
fn prefix_before_secret(text: &str) -> Option<&str> {
    ["kvt_", "?link=", "&link="]
        .iter()
        .find_map(|marker| text.get(..text.find(marker)? + marker.len()))
}

/// Pairs each list element with its `name` or `pointer`. Returns `None` if an element has neither.
fn names(list: &[Value]) -> Option<Vec<(&str, &Value)>> {
    list.iter()
        .map(|item| Some((item.get("name").or(item.get("pointer"))?.as_str()?, item)))
        .collect()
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
        (
            r#"{"at":"<time>","latency_ms":1}"#,
            r#"{"at":"2026-11-23T04:36:16.119406Z","latency_ms":0.5}"#,
        ),
        (r#"[{"name":"a"}]"#, r#"[{"name":"b"},{"name":"a","more":1}]"#),
    ] {
        assert_eq!(differences(recorded, current), Vec::<String>::new(), "{recorded} to {current}");
    }
    for (recorded, current, difference) in [
        (r#"{"a":{"b":1}}"#, r#"{"a":{}}"#, "/a/b is gone"),
        (r#"{"a":1}"#, r#"{"a":"1"}"#, "/a was 1, is \"1\""),
        (r#"{"a":null}"#, r#"{"a":0}"#, "/a was null, is 0"),
        ("[1]", "[1,2]", " had 1 elements, has 2"),
        (r#"[{"name":"a"}]"#, r#"[{"name":"b"}]"#, "[a] is gone"),
    ] {
        assert_eq!(differences(recorded, current), [difference], "{recorded} to {current}");
    }
}
