//! The rule: what a reader of the earlier answer could miss in today's. What has been added is no difference.

use serde_json::Value;

use crate::docs::readme::normal;

/// Numbers that are measured, or count the writes before.
const VARYING: &[&str] = &[
    "applied_revision",
    "bytes",
    "disk_free_bytes",
    "disk_used_bytes",
    "files",
    "latency_ms",
    "revision",
    "seconds",
];

/// Adds what is gone from a JSON value, or is another, each with its path.
pub(super) fn json(path: &str, was: &Value, now: &Value, found: &mut Vec<String>) {
    match (was, now) {
        (Value::String(was), Value::String(now)) if normal(was) == normal(now) => {}
        (Value::String(was), Value::String(now))
            if before_secret(was).is_some_and(|was| Some(was) == before_secret(now)) => {}
        (Value::Object(was), Value::Object(now)) => {
            for (name, was) in was {
                let path = format!("{path}/{name}");
                match now.get(name) {
                    // A sentence for people; programs have `type`, `status` and the pointers (RFC 9457).
                    Some(Value::String(_)) if name == "detail" => {}
                    Some(Value::Number(_)) if was.is_number() && VARYING.contains(&&**name) => {}
                    Some(now) => json(&path, was, now, found),
                    None => found.push(format!("{path} is gone")),
                }
            }
        }
        // A list of things with names may get more of them, in another order.
        (Value::Array(was), Value::Array(now))
            if let Some(names) = names(was).filter(|names| !names.is_empty()) =>
        {
            let now = self::names(now).unwrap_or_default();
            for (name, was) in names {
                let path = format!("{path}[{name}]");
                match now.iter().find(|(known, _)| *known == name) {
                    Some((_, now)) => json(&path, was, now, found),
                    None => found.push(format!("{path} is gone")),
                }
            }
        }
        (Value::Array(was), Value::Array(now)) if was.len() == now.len() => {
            for (at, (was, now)) in was.iter().zip(now).enumerate() {
                json(&format!("{path}/{at}"), was, now, found);
            }
        }
        (Value::Array(was), Value::Array(now)) => {
            found.push(format!("{path} had {} elements, has {}", was.len(), now.len()))
        }
        _ if was == now => {}
        _ => found.push(format!(
            "{path} was {}, is {}",
            shown(&was.to_string()),
            shown(&now.to_string())
        )),
    }
}

/// The part of a token or a signed link that is the same in every run.
fn before_secret(text: &str) -> Option<&str> {
    ["kvt_", "?link=", "&link="].iter().find_map(|mark| text.get(..text.find(mark)? + mark.len()))
}

/// The elements of a list by their names, if all have one.
fn names(list: &[Value]) -> Option<Vec<(&str, &Value)>> {
    list.iter()
        .map(|item| Some((item.get("name").or(item.get("pointer"))?.as_str()?, item)))
        .collect()
}

/// The beginning of a text, on one line.
pub(super) fn shown(text: &str) -> String {
    let text = text.replace('\n', "⏎");
    match text.char_indices().nth(80) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

#[test]
fn an_answer_may_grow_and_not_shrink() {
    let differences = |was: &str, now: &str| {
        let mut found = Vec::new();
        json(
            "",
            &serde_json::from_str(was).expect("JSON"),
            &serde_json::from_str(now).expect("JSON"),
            &mut found,
        );
        found
    };
    for (was, now) in [
        (r#"{"a":1}"#, r#"{"b":[],"a":1}"#),
        (
            r#"{"at":"<time>","latency_ms":1}"#,
            r#"{"at":"2026-11-23T04:36:16.119406Z","latency_ms":0.5}"#,
        ),
        (r#"[{"name":"a"}]"#, r#"[{"name":"b"},{"name":"a","more":1}]"#),
    ] {
        assert_eq!(differences(was, now), Vec::<String>::new(), "{was} to {now}");
    }
    for (was, now, difference) in [
        (r#"{"a":{"b":1}}"#, r#"{"a":{}}"#, "/a/b is gone"),
        (r#"{"a":1}"#, r#"{"a":"1"}"#, "/a was 1, is \"1\""),
        (r#"{"a":null}"#, r#"{"a":0}"#, "/a was null, is 0"),
        ("[1]", "[1,2]", " had 1 elements, has 2"),
        (r#"[{"name":"a"}]"#, r#"[{"name":"b"}]"#, "[a] is gone"),
    ] {
        assert_eq!(differences(was, now), [difference], "{was} to {now}");
    }
}
