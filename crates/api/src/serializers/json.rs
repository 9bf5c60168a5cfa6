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

use crate::problem::{Faults, Kind, Problem};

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
    serde_json::from_str::<&RawValue>(text).map(|_| ()).map_err(|error| syntax(&error))
}

/// An error of serde_json as a problem.
pub(crate) fn syntax(error: &serde_json::Error) -> Problem {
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
pub(crate) fn is_syntax(error: &serde_json::Error) -> bool {
    matches!(error.classify(), Category::Syntax | Category::Eof)
}

/// Takes a member that may be left out, but not be null.
pub(crate) fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

/// The raw members of an object, in the order of `known`. Unknown and duplicate ones are faults, and so is anything but an object.
pub(crate) fn members<'a, const N: usize>(
    raw: &'a str,
    at: &str,
    known: &[&'static str; N],
    faults: &mut Faults,
) -> Option<[Option<&'a RawValue>; N]> {
    if !raw.trim_start().starts_with('{') {
        faults.push(at, "it must be a JSON object");
        return None;
    }
    let mut deserializer = serde_json::Deserializer::from_str(raw);
    let seed = Members { at, known, faults: &mut *faults };
    match seed.deserialize(&mut deserializer) {
        Ok(members) => Some(members),
        Err(error) => {
            faults.push(at, json_fault(&error));
            None
        }
    }
}

struct Members<'f, const N: usize> {
    at: &'f str,
    known: &'f [&'static str; N],
    faults: &'f mut Faults,
}

impl<'de, const N: usize> DeserializeSeed<'de> for Members<'_, N> {
    type Value = [Option<&'de RawValue>; N];

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de, const N: usize> Visitor<'de> for Members<'_, N> {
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
                    self.faults.push(pointer(self.at, &name), "the member occurs twice")
                }
                None => {
                    let takes = self.known.join(", ");
                    self.faults.push(
                        pointer(self.at, &name),
                        format!("the member is not known here; known are: {takes}"),
                    );
                }
            }
        }
        Ok(found)
    }
}

/// A pointer to a member, escaped (RFC 6901) and not longer than a line.
pub(crate) fn pointer(at: &str, member: &str) -> String {
    let member: String = member.chars().take(80).collect();
    format!("{at}/{}", member.replace('~', "~0").replace('/', "~1"))
}

/// The raw elements of the body's member `name`, an array that must be there. `too_long` says what is wrong with more than `max`.
pub(crate) fn elements<'a>(
    raw: Option<&'a RawValue>,
    name: &str,
    max: usize,
    too_long: impl FnOnce(usize) -> String,
    faults: &mut Faults,
) -> Option<Vec<&'a RawValue>> {
    let detail = match raw
        .map(|raw| serde_json::Deserializer::from_str(raw.get()).deserialize_seq(Elements { max }))
    {
        Some(Ok((elements, count))) if count <= max => return Some(elements),
        Some(Ok((_, count))) => too_long(count),
        Some(Err(_)) => "it must be an array".into(),
        None => "the member is missing".into(),
    };
    faults.push(pointer("", name), detail);
    None
}

/// Keeps `max` elements at most, and counts all.
struct Elements {
    max: usize,
}

impl<'de> Visitor<'de> for Elements {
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
pub(crate) fn member<'a, T: Deserialize<'a>>(
    raw: &'a RawValue,
    at: impl FnOnce() -> String,
    must: &str,
    faults: &mut Faults,
) -> Option<T> {
    match serde_json::from_str(raw.get()) {
        Ok(value) => Some(value),
        Err(error) => {
            let detail =
                if is_syntax(&error) { json_fault(&error) } else { format!("it must be {must}") };
            faults.push(at(), detail);
            None
        }
    }
}
