//! Splits a JSON object into its raw fields, and records unknown and duplicate fields. `at` is the
//! JSON pointer to the object.

use std::fmt;

use kvstore_types::{JsonString, json_error};
use serde::{
    Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;

use super::field::pointer;
use crate::problem::ValidationErrors;

/// The raw value of each known field of an object, if it is present.
type RawFields<'a, const N: usize> = [Option<&'a RawValue>; N];

/// Returns the raw fields of an object in the order of `names`. Records an error for each unknown
/// or duplicate field, or if `raw` is not an object.
pub(crate) fn fields<'a, const N: usize>(
    raw: &'a str,
    at: &str,
    names: &[&'static str; N],
    errors: &mut ValidationErrors,
) -> Option<RawFields<'a, N>> {
    let (fields, []) = field_groups(raw, at, names, &[], errors)?;
    Some(fields)
}

/// Like [`fields`], for an object with two groups of fields that are read separately.
pub(crate) fn field_groups<'a, const N: usize, const M: usize>(
    raw: &'a str,
    at: &str,
    names: &[&'static str; N],
    second_names: &[&'static str; M],
    errors: &mut ValidationErrors,
) -> Option<(RawFields<'a, N>, RawFields<'a, M>)> {
    if !raw.trim_start().starts_with('{') {
        errors.push(at, "must be a JSON object");
        return None;
    }

    let mut deserializer = serde_json::Deserializer::from_str(raw);
    let visitor = FieldsVisitor { at, names, second_names, errors: &mut *errors };
    match deserializer.deserialize_map(visitor) {
        Ok(fields) => Some(fields),
        Err(error) => {
            errors.push(at, json_error(&error));
            None
        }
    }
}

struct FieldsVisitor<'f, const N: usize, const M: usize> {
    at: &'f str,
    names: &'f [&'static str; N],
    second_names: &'f [&'static str; M],
    errors: &'f mut ValidationErrors,
}

impl<const N: usize, const M: usize> FieldsVisitor<'_, N, M> {
    /// Returns the names of the fields in both groups.
    fn all_names(&self) -> impl Iterator<Item = &'static str> {
        self.names.iter().chain(self.second_names).copied()
    }

    fn reject_unknown(&mut self, name: &str) {
        let supported = self.all_names().collect::<Vec<_>>().join(", ");
        let detail = format!("unknown field; the supported fields are {supported}");
        self.errors.push(pointer(self.at, name), detail);
    }
}

impl<'de, const N: usize, const M: usize> Visitor<'de> for FieldsVisitor<'_, N, M> {
    type Value = (RawFields<'de, N>, RawFields<'de, M>);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut first_group = [None; N];
        let mut second_group = [None; M];

        while let Some(JsonString(name)) = map.next_key()? {
            let raw = map.next_value::<&RawValue>()?;
            let slots = first_group.iter_mut().chain(&mut second_group);
            let Some((_, slot)) = self.all_names().zip(slots).find(|(known, _)| *known == name)
            else {
                self.reject_unknown(&name);
                continue;
            };

            if slot.is_some() {
                self.errors.push(pointer(self.at, &name), "duplicate field");
            } else {
                *slot = Some(raw);
            }
        }

        Ok((first_group, second_group))
    }
}

/// Returns all fields of an object in their order, or `None` unless each value is a string.
pub(crate) fn string_fields(text: &str) -> Option<Vec<(JsonString<'_>, JsonString<'_>)>> {
    serde_json::Deserializer::from_str(text).deserialize_map(StringFieldsVisitor).ok()
}

struct StringFieldsVisitor;

impl<'de> Visitor<'de> for StringFieldsVisitor {
    type Value = Vec<(JsonString<'de>, JsonString<'de>)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}
