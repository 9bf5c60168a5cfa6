//! JSON merge patch (RFC 7396), applied directly to JSON text. Fields that the patch does not
//! mention keep their position and their exact numeric representation.
//!
//! Each document is scanned only once, regardless of its depth, because writes are evaluated one at
//! a time and a slow patch would delay all other writes.

use std::{borrow::Cow, collections::HashMap};

/// Applies `patch` to `target` and returns the new document. Both inputs must be valid JSON.
pub(crate) fn merge(target: Option<&str>, patch: &str) -> String {
    let mut out = String::with_capacity(target.map_or(0, str::len) + patch.len());
    let change = MergeChange::read(&mut JsonScanner { rest: patch });
    write_merged(target.map(|rest| JsonScanner { rest }).as_mut(), &change, &mut out);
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
        if !patch.enter_object() {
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
                target.value();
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
    let mut by_name: HashMap<&str, FieldChange<'_>> = changes
        .iter()
        .enumerate()
        .map(|(index, (name, change))| (&**name, FieldChange { index, change, is_used: false }))
        .collect();

    out.push('{');
    let mut object = ObjectWriter { out, is_first: true };
    if let Some(target) = target {
        write_existing_fields(target, &mut by_name, &mut object);
    }

    for (index, (name, change)) in changes.iter().enumerate() {
        let is_new_field =
            by_name.get(&**name).is_some_and(|last| last.index == index && !last.is_used);
        if is_new_field && !change.removes() {
            write_merged(None, change, object.begin_field(name));
        }
    }
    out.push('}');
}

/// Copies, changes or removes each field of the target. A target that is not an object is skipped.
fn write_existing_fields(
    target: &mut JsonScanner<'_>,
    changes: &mut HashMap<&str, FieldChange<'_>>,
    object: &mut ObjectWriter<'_>,
) {
    if !target.enter_object() {
        target.value();
        return;
    }

    while let Some(name) = target.next_name() {
        let Some(field) = changes.get_mut(&*name) else {
            object.begin_field(&name).push_str(target.value());
            continue;
        };

        field.is_used = true;
        if field.change.removes() {
            target.value();
        } else {
            write_merged(Some(target), field.change, object.begin_field(&name));
        }
    }
}

/// The change that applies to one field name.
struct FieldChange<'a> {
    /// The position of the change among the fields of the patch.
    index: usize,
    change: &'a MergeChange<'a>,
    /// Whether the target has the field.
    is_used: bool,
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

/// A scanner over valid JSON text. On invalid JSON, its results are unspecified, but it always
/// terminates.
struct JsonScanner<'a> {
    rest: &'a str,
}

impl<'a> JsonScanner<'a> {
    /// Consumes `bytes` bytes, or the rest of the input if it is shorter.
    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at_checked(bytes).unwrap_or((self.rest, ""));
        self.rest = rest;
        taken
    }

    /// Skips whitespace and the given separators.
    fn skip(&mut self, separators: &[char]) {
        self.rest = self.rest.trim_start_matches(|next: char| {
            next.is_ascii_whitespace() || separators.contains(&next)
        });
    }

    /// Consumes the opening brace if the next value is an object, and returns whether it is.
    fn enter_object(&mut self) -> bool {
        self.skip(&[]);
        let is_object = self.rest.starts_with('{');
        if is_object {
            self.take(1);
        }
        is_object
    }

    /// Returns the next field name and advances to its value. At the end of the object, consumes
    /// the closing brace and returns `None`.
    fn next_name(&mut self) -> Option<Cow<'a, str>> {
        self.skip(&[',']);
        if !self.rest.starts_with('"') {
            self.take(1);
            return None;
        }

        let name = self.value();
        self.skip(&[':']);

        let plain = name.trim_matches('"');
        let is_plain = plain.len() + 2 == name.len() && !plain.contains('\\');
        Some(if is_plain {
            Cow::Borrowed(plain)
        } else {
            // Only invalid JSON has a name that cannot be unescaped.
            Cow::Owned(serde_json::from_str(name).unwrap_or_default())
        })
    }

    /// Consumes the next value and returns its source text.
    fn value(&mut self) -> &'a str {
        self.skip(&[]);
        let mut depth = 0_usize;
        let mut in_string = false;
        let mut is_escaped = false;

        for (at, byte) in self.rest.bytes().enumerate() {
            let is_last_byte = match byte {
                _ if is_escaped => {
                    is_escaped = false;
                    false
                }
                b'\\' if in_string => {
                    is_escaped = true;
                    false
                }
                b'"' => {
                    in_string = !in_string;
                    !in_string && depth == 0
                }
                _ if in_string => false,
                b'{' | b'[' => {
                    depth += 1;
                    false
                }
                // A number or literal ends at the first delimiter.
                b'}' | b']' | b',' | b' ' | b'\t' | b'\n' | b'\r' if depth == 0 => {
                    return self.take(at);
                }
                b'}' | b']' => {
                    depth -= 1;
                    depth == 0
                }
                _ => false,
            };
            if is_last_byte {
                return self.take(at + 1);
            }
        }
        self.take(usize::MAX)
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
