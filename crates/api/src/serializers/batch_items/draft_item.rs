//! Reads the fields of one batch item and validates them. `at` is the item's JSON pointer, or a
//! closure that builds the pointer only if an error needs it.

use std::{borrow::Cow, fmt};

use kvstore_types::{Condition, Item, Mutation, Patch, Revision};
use serde::{Deserialize, Deserializer, de::Visitor};
use serde_json::value::RawValue;

use crate::{
    problem::ValidationErrors,
    request::conditions,
    serializers::{
        entry_metadata::EntryMetadata,
        json::{self, JsonString},
        patch_body::PatchInput,
        put_body::{ValueInput, validate_value},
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
#[derive(Default)]
pub(super) struct DraftItem<'a> {
    pub(super) key: Option<Cow<'a, str>>,
    pub(super) redis_name: Option<&'a RawValue>,
    pub(super) value: ValueInput<'a>,
    /// A patch's TTL is stored in `value.ttl`.
    pub(super) patch: PatchInput<'a>,
    pub(super) delete: Option<bool>,
    pub(super) check: Option<bool>,
    pub(super) if_match: Option<IfMatch>,
    pub(super) if_none_match: Option<String>,
    pub(super) metadata: EntryMetadata,
}

/// An item's `if_match` field, which is either a revision number or an ETag.
pub(super) enum IfMatch {
    Revision(u64),
    Tag(String),
}

/// What an item does to its key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ItemKind {
    Put,
    Patch,
    Delete,
    Check,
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

        // The item's `ttl` is read once, as part of `value`, even if the item is a patch.
        let patch_ttl = None;
        Some(Self {
            metadata: EntryMetadata::read(at, metadata, errors),
            redis_name,
            key: json::optional_field(key, at, "key", "a string", errors)
                .map(|JsonString(text)| text),
            value: ValueInput::read(at, [value, encoding, content_type, ttl], errors),
            patch: PatchInput::read(at, [merge, increment, patch_ttl, initial_ttl], errors),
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

    /// Validates the item and returns it if it has no errors. Missing fields have already been
    /// reported. The caller must set the size limit of a patch.
    pub(super) fn validate(self, index: usize, errors: &mut ValidationErrors) -> Option<Item> {
        if self.is_empty() {
            // The item is not an object or has no usable fields, which has already been reported.
            return None;
        }

        let errors_before = errors.count();
        let at = || format!("/items/{index}");
        let key = self.key.as_deref().and_then(|text| json::validate_key(text, at, errors));
        let condition = self.condition(at, errors);
        self.reject_metadata_without_value(at, errors);

        let Some(kind) = self.kind() else {
            errors.push(
                at(),
                "an item must have exactly one of value, merge, increment, \"delete\": true or \
                 \"check\": true",
            );
            return None;
        };
        self.reject_options_of_other_kinds(kind, at, errors);
        if kind == ItemKind::Check && condition.is_none() {
            errors
                .push(json::pointer(&at(), "check"), "a check requires if_match or if_none_match");
        }

        let mutation = self.into_mutation(kind, at, errors)?;
        if errors.count() > errors_before {
            return None;
        }

        Some(Item { key: key?, mutation, condition })
    }

    /// Returns whether the item has neither a key nor a field that selects its kind.
    fn is_empty(&self) -> bool {
        self.key.is_none()
            && !self.is_put()
            && !self.is_patch()
            && self.delete.is_none()
            && self.check.is_none()
    }

    fn is_put(&self) -> bool {
        self.value.value.is_some()
    }

    fn is_patch(&self) -> bool {
        self.patch.merge.is_some() || self.patch.increment.is_some()
    }

    /// Returns the item's kind, or `None` unless its fields select exactly one kind.
    fn kind(&self) -> Option<ItemKind> {
        // Generated clients send `false` for flags that are not set.
        let is_delete = self.delete == Some(true);
        let is_check = self.check == Some(true);

        let candidates = [
            (self.is_put(), ItemKind::Put),
            (self.is_patch(), ItemKind::Patch),
            (is_delete, ItemKind::Delete),
            (is_check, ItemKind::Check),
        ];

        let mut selected = candidates.into_iter().filter(|(is_selected, _)| *is_selected);
        let (_, kind) = selected.next()?;
        let is_ambiguous = selected.next().is_some();
        if is_ambiguous { None } else { Some(kind) }
    }

    fn condition(
        &self,
        at: impl Fn() -> String,
        errors: &mut ValidationErrors,
    ) -> Option<Condition> {
        let (field, condition) = match (&self.if_match, &self.if_none_match) {
            (None, None) => return None,
            (Some(_), Some(_)) => {
                ("if_none_match", Err("if_match and if_none_match cannot be combined"))
            }
            (Some(IfMatch::Revision(revision)), None) => {
                ("if_match", Ok(Condition::Revision(Revision(*revision))))
            }
            (Some(IfMatch::Tag(tag)), None) => ("if_match", conditions::if_match(tag)),
            (None, Some(tag)) => ("if_none_match", conditions::if_none_match(tag)),
        };

        json::ok_or_record(condition, || json::pointer(&at(), field), errors)
    }

    fn reject_metadata_without_value(
        &self,
        at: impl Fn() -> String,
        errors: &mut ValidationErrors,
    ) {
        if self.is_put() {
            return;
        }

        if let Some(field) = self.metadata.first_field {
            reject_field(&at(), field, "a value", errors);
        } else if self.redis_name.is_some() {
            reject_field(&at(), "redis_name", "a value", errors);
        }
    }

    fn reject_options_of_other_kinds(
        &self,
        kind: ItemKind,
        at: impl Fn() -> String,
        errors: &mut ValidationErrors,
    ) {
        if self.value.encoding.is_some() && kind != ItemKind::Put {
            reject_field(&at(), "encoding", "a value", errors);
        }
        if self.value.content_type.is_some() && kind != ItemKind::Put {
            reject_field(&at(), "content_type", "a value", errors);
        }
        if self.value.ttl.is_some() && !matches!(kind, ItemKind::Put | ItemKind::Patch) {
            reject_field(&at(), "ttl", "a value", errors);
        }
        if self.patch.initial_ttl.is_some() && kind != ItemKind::Patch {
            reject_field(&at(), "initial_ttl", "an increment", errors);
        }
    }

    fn into_mutation(
        self,
        kind: ItemKind,
        at: impl Fn() -> String,
        errors: &mut ValidationErrors,
    ) -> Option<Mutation> {
        let ValueInput { value, encoding, content_type, ttl } = self.value;
        match kind {
            ItemKind::Put => {
                let value = validate_value(
                    value,
                    encoding.as_deref(),
                    content_type.as_deref(),
                    &at,
                    errors,
                );
                let expiry = self.metadata.expiry_for_put(ttl, &at, errors);
                Some(Mutation::put(value?, expiry))
            }
            ItemKind::Patch => {
                let (edit, expiry) = PatchInput { ttl, ..self.patch }.validate(&at(), errors)?;
                // `parse_batch` sets the size limit after all items have been validated.
                Some(Mutation::Patch(Patch { edit, expiry, value_bytes_max: 0 }))
            }
            ItemKind::Delete => Some(Mutation::Delete),
            ItemKind::Check => Some(Mutation::Check),
        }
    }
}

/// Records that `field` is only allowed together with `required`.
fn reject_field(at: &str, field: &str, required: &str, errors: &mut ValidationErrors) {
    let detail = format!("this field is only allowed in an item with {required}");
    errors.push(json::pointer(at, field), detail);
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
