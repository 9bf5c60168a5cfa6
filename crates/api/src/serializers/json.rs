//! Strict JSON: what serde_json refuses is told with line and column; what has the wrong form, with a pointer to each fault.
//!
//! Bodies are parsed once into typed structs. Only a body that does not fit is gone through again, member by member.

use std::fmt;

pub(crate) use kvstore_types::Text;
use kvstore_types::json_fault;
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, MapAccess, SeqAccess, Visitor},
};
use serde_json::{error::Category, value::RawValue};

use crate::problem::{Kind, Problem, ValidationErrors};

/// The body as text.
///
/// # Errors
/// It is not UTF-8.
pub(crate) fn text(body: &[u8]) -> Result<&str, Problem> {
    std::str::from_utf8(body).map_err(|error| {
        let before = body.get(..error.valid_up_to()).unwrap_or_default();
        let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
        let column = before.iter().rev().take_while(|byte| **byte != b'\n').count() + 1;
        Problem::new(
            Kind::BadJson,
            format!("The body is not UTF-8 at line {line} column {column}."),
        )
    })
}

/// Refuses a text that is not one JSON value.
///
/// # Errors
/// Says what is wrong, with line and column.
pub(crate) fn check_syntax(text: &str) -> Result<(), Problem> {
    serde_json::from_str::<&RawValue>(text).map(|_| ()).map_err(|error| syntax_problem(&error))
}

/// An error of serde_json as a problem.
pub(crate) fn syntax_problem(error: &serde_json::Error) -> Problem {
    let (line, column) = (error.line(), error.column());
    Problem::new(
        Kind::BadJson,
        format!(
            "The body is not valid JSON: {} at line {line} column {column}.",
            json_fault(error)
        ),
    )
}

/// Whether the text itself is broken, rather than having another form than asked for.
pub(crate) fn is_syntax_error(error: &serde_json::Error) -> bool {
    matches!(error.classify(), Category::Syntax | Category::Eof)
}

/// Takes a member that may be left out, but not be null.
pub(crate) fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

/// The raw members of an object, in the order of `known`. Unknown and duplicate ones are faults, and so is anything but an object.
pub(crate) fn fields<'a, const N: usize>(
    raw: &'a str,
    at: &str,
    known: &[&'static str; N],
    errors: &mut ValidationErrors,
) -> Option<[Option<&'a RawValue>; N]> {
    if !raw.trim_start().starts_with('{') {
        errors.push(at, "it must be a JSON object");
        return None;
    }
    let mut deserializer = serde_json::Deserializer::from_str(raw);
    let seed = FieldsVisitor { at, known, errors: &mut *errors };
    match seed.deserialize(&mut deserializer) {
        Ok(fields) => Some(fields),
        Err(error) => {
            errors.push(at, json_fault(&error));
            None
        }
    }
}

struct FieldsVisitor<'f, const N: usize> {
    at: &'f str,
    known: &'f [&'static str; N],
    errors: &'f mut ValidationErrors,
}

impl<'de, const N: usize> DeserializeSeed<'de> for FieldsVisitor<'_, N> {
    type Value = [Option<&'de RawValue>; N];

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de, const N: usize> Visitor<'de> for FieldsVisitor<'_, N> {
    type Value = [Option<&'de RawValue>; N];

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut found = [None; N];
        while let Some(Text(name)) = map.next_key()? {
            let raw = map.next_value::<&RawValue>()?;
            match self.known.iter().zip(&mut found).find(|(known, _)| **known == name) {
                Some((_, slot @ None)) => *slot = Some(raw),
                Some((_, Some(_))) => {
                    self.errors.push(pointer(self.at, &name), "the member occurs twice")
                }
                None => {
                    let supported = self.known.join(", ");
                    self.errors.push(
                        pointer(self.at, &name),
                        format!("the member is not known here; known are: {supported}"),
                    );
                }
            }
        }
        Ok(found)
    }
}

/// A pointer to a member, escaped (RFC 6901) and not longer than a line.
pub(crate) fn pointer(at: &str, field: &str) -> String {
    let field: String = field.chars().take(80).collect();
    format!("{at}/{}", field.replace('~', "~0").replace('/', "~1"))
}

/// The raw elements of the body's member `name`, an array that must be there. `too_long` says what is wrong with more than `max`.
pub(crate) fn elements<'a>(
    raw: Option<&'a RawValue>,
    name: &str,
    max: usize,
    too_long: impl FnOnce(usize) -> String,
    errors: &mut ValidationErrors,
) -> Option<Vec<&'a RawValue>> {
    let detail = match raw.map(|raw| {
        serde_json::Deserializer::from_str(raw.get()).deserialize_seq(ElementsVisitor { max })
    }) {
        Some(Ok((elements, count))) if count <= max => return Some(elements),
        Some(Ok((_, count))) => too_long(count),
        Some(Err(_)) => "it must be an array".into(),
        None => "the member is missing".into(),
    };
    errors.push(pointer("", name), detail);
    None
}

/// Keeps `max` elements at most, and counts all.
struct ElementsVisitor {
    max: usize,
}

impl<'de> Visitor<'de> for ElementsVisitor {
    type Value = (Vec<&'de RawValue>, usize);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Self::Value, A::Error> {
        let (mut kept, mut count) = (Vec::new(), 0);
        while let Some(raw) = sequence.next_element::<&RawValue>()? {
            kept.extend((count < self.max).then_some(raw));
            count += 1;
        }
        Ok((kept, count))
    }
}

/// A member of a type; where it is of another, a fault that says what it must be.
pub(crate) fn field<'a, T: Deserialize<'a>>(
    raw: &'a RawValue,
    at: impl FnOnce() -> String,
    expected: &str,
    errors: &mut ValidationErrors,
) -> Option<T> {
    match serde_json::from_str(raw.get()) {
        Ok(value) => Some(value),
        Err(error) => {
            let detail = if is_syntax_error(&error) {
                json_fault(&error)
            } else {
                format!("it must be {expected}")
            };
            errors.push(at(), detail);
            None
        }
    }
}
