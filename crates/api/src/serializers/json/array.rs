//! Splits a JSON array into its raw elements, without storing more of them than a limit allows.

use std::fmt;

use kvstore_types::{BatchError, limits::BATCH_ITEMS_MAX};
use serde::{
    Deserializer,
    de::{SeqAccess, Visitor},
};
use serde_json::value::RawValue;

use super::field::{ROOT, pointer};
use crate::problem::ValidationErrors;

/// Returns the raw elements of the array `items` in the body of a batch or a restore.
pub(crate) fn batch_items<'a>(
    raw: Option<&'a RawValue>,
    errors: &mut ValidationErrors,
) -> Option<Vec<&'a RawValue>> {
    elements(
        raw,
        "items",
        BATCH_ITEMS_MAX,
        |items| BatchError::TooLong { items }.to_string(),
        errors,
    )
}

/// Returns the raw elements of the required top-level array `name`. `too_long` builds the error
/// message if there are more than `max` elements.
pub(crate) fn elements<'a>(
    raw: Option<&'a RawValue>,
    name: &str,
    max: usize,
    too_long: impl FnOnce(usize) -> String,
    errors: &mut ValidationErrors,
) -> Option<Vec<&'a RawValue>> {
    let Some(raw) = raw else {
        errors.push(pointer(ROOT, name), "the field is missing");
        return None;
    };

    let Some(ArrayPrefix { elements, total }) = array(raw.get(), max) else {
        errors.push(pointer(ROOT, name), "must be an array");
        return None;
    };
    if total > max {
        errors.push(pointer(ROOT, name), too_long(total));
        return None;
    }

    Some(elements)
}

/// The first raw elements of an array.
pub(crate) struct ArrayPrefix<'a> {
    pub(crate) elements: Vec<&'a RawValue>,
    /// The length of the whole array.
    pub(crate) total: usize,
}

/// Returns the first `max` raw elements of an array and its length, or `None` for any other value.
pub(crate) fn array(text: &str, max: usize) -> Option<ArrayPrefix<'_>> {
    serde_json::Deserializer::from_str(text).deserialize_seq(ElementsVisitor { max }).ok()
}

/// A visitor that counts all elements of an array but stores at most `max`.
struct ElementsVisitor {
    max: usize,
}

impl<'de> Visitor<'de> for ElementsVisitor {
    type Value = ArrayPrefix<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Self::Value, A::Error> {
        let mut elements = Vec::new();
        let mut total = 0;
        while let Some(raw) = sequence.next_element::<&RawValue>()? {
            if total < self.max {
                elements.push(raw);
            }
            total += 1;
        }

        Ok(ArrayPrefix { elements, total })
    }
}
