//! JSON merge patch (RFC 7396), applied directly to JSON text. Fields that the patch does not
//! mention keep their position and their exact numeric representation.
//!
//! Each document is scanned only once, regardless of its depth, because writes are evaluated one at
//! a time and a slow patch would delay all other writes.

mod scanner;

use std::{borrow::Cow, collections::HashMap};

use self::scanner::JsonScanner;

/// Applies `patch` to `target` and returns the new document. Both inputs must be valid JSON.
pub(crate) fn merge(target: Option<&str>, patch: &str) -> String {
    let mut out = String::with_capacity(target.map_or(0, str::len) + patch.len());
    let change = MergeChange::read(&mut JsonScanner::new(patch));
    let mut target = target.map(JsonScanner::new);
    write_merged(target.as_mut(), &change, &mut out);
    out
}

/// The change that a patch specifies for one value.
enum MergeChange<'a> {
    /// Replaces the value. `null` removes the field.
    Value(&'a str),
    /// Changes individual fields of an object.
    Fields(Vec<(Cow<'a, str>, MergeChange<'a>)>),
}

impl<'a> MergeChange<'a> {
    fn read(patch: &mut JsonScanner<'a>) -> Self {
        let is_object = patch.enter_object();
        if !is_object {
            return Self::Value(patch.value());
        }

        let mut fields = Vec::new();
        while let Some(name) = patch.next_name() {
            fields.push((name, Self::read(patch)));
        }
        Self::Fields(fields)
    }

    fn removes(&self) -> bool {
        matches!(self, Self::Value("null"))
    }
}

/// Applies `change` to the value at the `target` cursor and appends the result to `out`. Advances
/// the cursor past that value.
fn write_merged(target: Option<&mut JsonScanner<'_>>, change: &MergeChange<'_>, out: &mut String) {
    match change {
        MergeChange::Value(text) => {
            if let Some(target) = target {
                target.skip_value();
            }
            out.push_str(text);
        }
        MergeChange::Fields(changes) => write_merged_object(target, changes, out),
    }
}

/// Writes the fields that the target already has in their order, and then the new fields.
fn write_merged_object(
    target: Option<&mut JsonScanner<'_>>,
    changes: &[(Cow<'_, str>, MergeChange<'_>)],
    out: &mut String,
) {
    // If a field name occurs twice, the last occurrence wins.
    let mut by_name = HashMap::with_capacity(changes.len());
    for (index, (name, change)) in changes.iter().enumerate() {
        by_name.insert(&**name, FieldChange { index, change, is_in_target: false });
    }

    out.push('{');
    let mut object = ObjectWriter { out, is_first: true };
    if let Some(target) = target {
        write_existing_fields(target, &mut by_name, &mut object);
    }
    write_new_fields(changes, &by_name, &mut object);
    out.push('}');
}

/// Copies, changes or removes each field of the target. A target that is not an object is skipped.
fn write_existing_fields(
    target: &mut JsonScanner<'_>,
    changes: &mut HashMap<&str, FieldChange<'_>>,
    object: &mut ObjectWriter<'_>,
) {
    let is_object = target.enter_object();
    if !is_object {
        target.skip_value();
        return;
    }

    while let Some(name) = target.next_name() {
        let Some(field) = changes.get_mut(&*name) else {
            object.begin_field(&name).push_str(target.value());
            continue;
        };

        field.is_in_target = true;
        if field.change.removes() {
            target.skip_value();
        } else {
            write_merged(Some(target), field.change, object.begin_field(&name));
        }
    }
}

/// Writes the fields that only the patch has, in the order of the patch.
fn write_new_fields(
    changes: &[(Cow<'_, str>, MergeChange<'_>)],
    by_name: &HashMap<&str, FieldChange<'_>>,
    object: &mut ObjectWriter<'_>,
) {
    for (index, (name, change)) in changes.iter().enumerate() {
        let Some(field) = by_name.get(&**name) else { continue };
        let is_last_occurrence = field.index == index;
        if is_last_occurrence && !field.is_in_target && !change.removes() {
            write_merged(None, change, object.begin_field(name));
        }
    }
}

/// The change that applies to one field name.
struct FieldChange<'a> {
    /// The position of the change among the fields of the patch.
    index: usize,
    change: &'a MergeChange<'a>,
    is_in_target: bool,
}

/// Writes the fields of a JSON object, separated by commas.
struct ObjectWriter<'a> {
    out: &'a mut String,
    is_first: bool,
}

impl ObjectWriter<'_> {
    /// Writes a field name and returns the buffer, to which the caller must append the value.
    fn begin_field(&mut self, name: &str) -> &mut String {
        if !self.is_first {
            self.out.push(',');
        }
        self.is_first = false;

        // Serializing a string cannot fail.
        self.out.push_str(&serde_json::to_string(name).unwrap_or_default());
        self.out.push(':');
        self.out
    }
}

#[cfg(test)]
mod tests {
    use super::merge;

    /// The examples come from RFC 7396, appendix A.
    #[test]
    fn matches_rfc_7396_examples() {
        for (target, patch, result) in [
            (r#"{"a":"b"}"#, r#"{"a":"c"}"#, r#"{"a":"c"}"#),
            (r#"{"a":"b"}"#, r#"{"b":"c"}"#, r#"{"a":"b","b":"c"}"#),
            (r#"{"a":"b"}"#, r#"{"a":null}"#, "{}"),
            (r#"{"a":"b","b":"c"}"#, r#"{"a":null}"#, r#"{"b":"c"}"#),
            (r#"{"a":["b"]}"#, r#"{"a":"c"}"#, r#"{"a":"c"}"#),
            (r#"{"a":"c"}"#, r#"{"a":["b"]}"#, r#"{"a":["b"]}"#),
            (r#"{"a":{"b":"c"}}"#, r#"{"a":{"b":"d","c":null}}"#, r#"{"a":{"b":"d"}}"#),
            (r#"{"a":[{"b":"c"}]}"#, r#"{"a":[1]}"#, r#"{"a":[1]}"#),
            (r#"["a","b"]"#, r#"["c","d"]"#, r#"["c","d"]"#),
            (r#"{"a":"b"}"#, r#"["c"]"#, r#"["c"]"#),
            (r#"{"a":"foo"}"#, "null", "null"),
            (r#"{"a":"foo"}"#, r#""bar""#, r#""bar""#),
            (r#"{"e":null}"#, r#"{"a":1}"#, r#"{"e":null,"a":1}"#),
            ("[1,2]", r#"{"a":"b","c":null}"#, r#"{"a":"b"}"#),
            ("{}", r#"{"a":{"bb":{"ccc":null}}}"#, r#"{"a":{"bb":{}}}"#),
        ] {
            assert_eq!(merge(Some(target), patch), result, "{patch} on {target}");
        }
    }

    #[test]
    fn untouched_fields_keep_their_precision_and_order() {
        let target = r#"{"z": 1.10, "big": 12345678901234567890.000, "a": {"x": 1e5, "y": 0}}"#;
        assert_eq!(
            merge(Some(target), r#"{"a": {"y": 2}}"#),
            r#"{"z":1.10,"big":12345678901234567890.000,"a":{"x":1e5,"y":2}}"#
        );
        assert_eq!(merge(None, r#" {"a": {"b": null}} "#), r#"{"a":{}}"#);
    }
}
