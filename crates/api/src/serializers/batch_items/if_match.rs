//! Deserializes the field `if_match` of a batch item.

use std::fmt;

use serde::{Deserialize, Deserializer, de::Visitor};

/// An item's `if_match` field, which is either a revision number or an ETag.
pub(super) enum IfMatch {
    Revision(u64),
    Tag(String),
}

impl<'de> Deserialize<'de> for IfMatch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(IfMatchVisitor)
    }
}

struct IfMatchVisitor;

impl Visitor<'_> for IfMatchVisitor {
    type Value = IfMatch;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a revision or an ETag")
    }

    fn visit_u64<E>(self, revision: u64) -> Result<IfMatch, E> {
        Ok(IfMatch::Revision(revision))
    }

    fn visit_str<E>(self, tag: &str) -> Result<IfMatch, E> {
        Ok(IfMatch::Tag(tag.to_owned()))
    }
}
