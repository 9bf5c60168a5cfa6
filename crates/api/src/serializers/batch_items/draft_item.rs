//! Reads the fields of one batch item and checks their types. `at` is the item's JSON pointer.

use std::borrow::Cow;

use serde_json::value::RawValue;

use super::if_match::IfMatch;
use crate::{
    problem::ValidationErrors,
    serializers::{
        entry_metadata::EntryMetadata,
        json::{self, JsonString},
        patch_body::{read_increment, read_initial_ttl},
        ttl_input::TtlInput,
        value_input::ValueInput,
    },
};

/// The fields that an item may have.
const ITEM_FIELDS: [&str; 13] = [
    "key",
    "value",
    "merge",
    "increment",
    "delete",
    "check",
    "encoding",
    "content_type",
    "ttl",
    "initial_ttl",
    "if_match",
    "if_none_match",
    "redis_name",
];

/// A batch item that has been parsed but not yet validated.
pub(super) struct DraftItem<'a> {
    pub(super) key: Option<Cow<'a, str>>,
    pub(super) redis_name: Option<&'a RawValue>,
    pub(super) value: ValueInput<'a>,
    pub(super) ttl: Option<TtlInput>,
    pub(super) merge: Option<&'a RawValue>,
    pub(super) increment: Option<i64>,
    pub(super) initial_ttl: Option<u64>,
    pub(super) delete: Option<bool>,
    pub(super) check: Option<bool>,
    pub(super) if_match: Option<IfMatch>,
    pub(super) if_none_match: Option<String>,
    pub(super) metadata: EntryMetadata,
}

impl<'a> DraftItem<'a> {
    /// Reads an item's fields and records an error for each one that has the wrong type. Returns
    /// `None` if the item is not an object.
    pub(super) fn read(raw: &'a RawValue, at: &str, errors: &mut ValidationErrors) -> Option<Self> {
        let (fields, metadata) =
            json::field_groups(raw.get(), at, &ITEM_FIELDS, &EntryMetadata::FIELDS, errors)?;
        let [
            key,
            value,
            merge,
            increment,
            delete,
            check,
            encoding,
            content_type,
            ttl,
            initial_ttl,
            if_match,
            if_none_match,
            redis_name,
        ] = fields;

        if key.is_none() {
            errors.push(json::pointer(at, "key"), "the field is missing");
        }

        Some(Self {
            metadata: EntryMetadata::read(at, metadata, errors),
            redis_name,
            key: json::optional_field(key, at, "key", "a string", errors)
                .map(|JsonString(text)| text),
            value: ValueInput::read(at, [value, encoding, content_type], errors),
            ttl: ttl.and_then(|raw| TtlInput::read(raw, at, errors)),
            merge,
            increment: read_increment(increment, at, errors),
            initial_ttl: read_initial_ttl(initial_ttl, at, errors),
            delete: json::optional_field(delete, at, "delete", "true", errors),
            check: json::optional_field(check, at, "check", "true", errors),
            if_match: json::optional_field(
                if_match,
                at,
                "if_match",
                "a revision or an ETag",
                errors,
            ),
            if_none_match: json::optional_field(
                if_none_match,
                at,
                "if_none_match",
                "\"*\"",
                errors,
            ),
        })
    }
}
