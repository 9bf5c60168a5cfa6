//! Parses and validates the JSON body of a batch request.

use std::{borrow::Cow, fmt};

use bytes::Bytes;
use kvstore_service::LongName;
use kvstore_types::{
    BatchError, Condition, IdempotencyKey, Item, Key, Mutation, Patch, WriteBatch,
    limits::BATCH_ITEMS_MAX,
};
use serde::{Deserialize, Deserializer, de::Visitor};
use serde_json::value::RawValue;

use super::{
    entry_metadata::EntryMetadata,
    json::{self, JsonString},
    patch_body::PatchInput,
    put_body::{ValueInput, ValueLiteral, validate_value},
    redis_name::read_redis_name,
    ttl_input::TtlInput,
};
use crate::{
    problem::{ApiProblem, ProblemKind, ValidationErrors},
    request::{
        attachment::{attach_value, not_one_empty_item},
        conditions,
    },
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BatchItemInput<'a> {
    #[serde(borrow)]
    key: JsonString<'a>,
    #[serde(borrow, default, deserialize_with = "json::present")]
    value: Option<JsonString<'a>>,
    #[serde(borrow, default, deserialize_with = "json::present")]
    merge: Option<&'a RawValue>,
    #[serde(default, deserialize_with = "json::present")]
    increment: Option<i64>,
    #[serde(default, deserialize_with = "json::present")]
    initial_ttl: Option<u64>,
    #[serde(default, deserialize_with = "json::present")]
    delete: Option<bool>,
    #[serde(default, deserialize_with = "json::present")]
    check: Option<bool>,
    #[serde(default, deserialize_with = "json::present")]
    encoding: Option<String>,
    #[serde(default, deserialize_with = "json::present")]
    content_type: Option<String>,
    #[serde(default, deserialize_with = "json::present")]
    ttl: Option<TtlInput>,
    #[serde(default, deserialize_with = "json::present")]
    if_match: Option<IfMatch>,
    #[serde(default, deserialize_with = "json::present")]
    if_none_match: Option<String>,
    #[serde(rename = "expires_at", default, deserialize_with = "EntryMetadata::from_expires_at")]
    metadata: EntryMetadata,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BatchInput {
    #[serde(deserialize_with = "deserialize_items")]
    items: CheckedItems,
}

/// The items so far. Each is validated as soon as it is parsed, because a draft is large.
#[derive(Default)]
struct CheckedItems {
    valid: Vec<Item>,
    /// The index in the request of each valid item.
    positions: Vec<usize>,
    names: Vec<LongName>,
    count: usize,
    errors: ValidationErrors,
}

impl CheckedItems {
    fn add(&mut self, draft: DraftItem<'_>) {
        let (index, redis_name) = (self.count, draft.redis_name);
        self.count += 1;
        let Some(item) = validate_item(draft, index, &mut self.errors) else { return };
        if let Some(raw) = redis_name {
            let at = format!("/items/{index}");
            self.names.extend(read_redis_name(raw, &item.key, &at, &mut self.errors));
        }

        self.positions.push(index);
        self.valid.push(item);
    }
}

/// An item's `if_match` field, which is either a revision number or an ETag.
enum IfMatch {
    Revision(u64),
    Tag(String),
}

impl<'de> Deserialize<'de> for IfMatch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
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
        deserializer.deserialize_any(IfMatchVisitor)
    }
}

/// Deserializes the items and stops at the batch limit, so that a body with millions of empty
/// objects cannot allocate millions of structs.
fn deserialize_items<'de, D: Deserializer<'de>>(deserializer: D) -> Result<CheckedItems, D::Error> {
    struct ItemsVisitor;
    impl<'de> Visitor<'de> for ItemsVisitor {
        type Value = CheckedItems;
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an array of items")
        }
        fn visit_seq<A: serde::de::SeqAccess<'de>>(
            self,
            mut sequence: A,
        ) -> Result<Self::Value, A::Error> {
            let mut items = CheckedItems::default();
            while let Some(item) = sequence.next_element::<BatchItemInput<'_>>()? {
                if items.count == BATCH_ITEMS_MAX {
                    return Err(serde::de::Error::custom("too many items"));
                }
                items.add(DraftItem::from(item));
            }
            Ok(items)
        }
    }
    deserializer.deserialize_seq(ItemsVisitor)
}

/// A batch item that has been parsed but not yet validated.
#[derive(Default)]
struct DraftItem<'a> {
    key: Option<Cow<'a, str>>,
    redis_name: Option<&'a RawValue>,
    value: ValueInput<'a>,
    /// A patch's TTL is stored in `value.ttl`.
    patch: PatchInput<'a>,
    delete: Option<bool>,
    check: Option<bool>,
    if_match: Option<IfMatch>,
    if_none_match: Option<String>,
    metadata: EntryMetadata,
}

/// Parses the body of a batch request. `value_bytes_max` limits the size of patched values.
///
/// # Errors
/// Returns 400 with a list of the validation errors.
pub(crate) fn parse_batch(
    body: &[u8],
    attachment: Option<Bytes>,
    idempotency_key: Option<IdempotencyKey>,
    value_bytes_max: usize,
) -> Result<(WriteBatch, Vec<LongName>), ApiProblem> {
    let text = json::text(body)?;
    let checked = match serde_json::from_str::<BatchInput>(text) {
        Ok(batch) => batch.items,
        Err(error) if json::is_syntax_error(&error) => return Err(json::syntax_problem(&error)),
        Err(_) => {
            json::check_syntax(text)?;
            let mut checked = CheckedItems::default();
            for draft in parse_batch_by_field(text, &mut checked.errors) {
                checked.add(draft);
            }
            checked
        }
    };
    let CheckedItems { valid: mut items, positions, names, mut errors, .. } = checked;
    for item in &mut items {
        if let Mutation::Patch(patch) = &mut item.mutation {
            patch.value_bytes_max = value_bytes_max;
        }
    }
    if items.is_empty() && errors.count() > 0 {
        return Err(ApiProblem::with_errors(ProblemKind::BadBody, errors));
    }
    if let Some(attachment) = attachment {
        let [Item { mutation: Mutation::Put { value, .. }, .. }] = &mut *items else {
            return Err(not_one_empty_item());
        };
        *value = attach_value(value, attachment)?;
    }
    // Keep the keys so that duplicates can be named in error messages.
    let keys: Vec<Key> = items.iter().map(|item| item.key.clone()).collect();
    match WriteBatch::new(items, idempotency_key) {
        Ok(batch) if errors.count() == 0 => return Ok((batch, names)),
        Ok(_) => {}
        Err(BatchError::DuplicateKeys(duplicates)) => {
            let position =
                |valid_index: usize| positions.get(valid_index).copied().unwrap_or(valid_index);
            for (valid_index, first) in duplicates {
                let key = keys.get(valid_index).map(ToString::to_string).unwrap_or_default();
                let detail = format!(
                    "the key \"{key}\" is a duplicate of the key at /items/{}",
                    position(first)
                );
                errors.push(format!("/items/{}/key", position(valid_index)), detail);
            }
        }
        Err(error) => errors.push("/items", error.to_string()),
    }
    Err(ApiProblem::with_errors(ProblemKind::BadBody, errors))
}

/// Parses the batch a second time, field by field, after deserialization has failed, so that every
/// structural error is reported.
fn parse_batch_by_field<'a>(text: &'a str, errors: &mut ValidationErrors) -> Vec<DraftItem<'a>> {
    let Some([items]) = json::fields(text, "", &["items"], errors) else { return Vec::new() };
    let too_long = |items| BatchError::TooLong { items }.to_string();
    let items =
        json::elements(items, "items", BATCH_ITEMS_MAX, too_long, errors).unwrap_or_default();
    let drafts = items.into_iter().enumerate().map(|(index, raw)| {
        let at = format!("/items/{index}");
        let (fields, metadata) =
            json::field_groups(raw.get(), &at, &ITEM_FIELDS, &EntryMetadata::FIELDS, errors)?;
        if fields[0].is_none() {
            errors.push(json::pointer(&at, "key"), "the field is missing");
        }
        let metadata = EntryMetadata::read(&at, metadata, errors);
        Some(DraftItem { metadata, ..read_draft_item(&at, errors, fields) })
    });
    drafts.map(Option::unwrap_or_default).collect()
}

/// The fields that an item may have.
#[rustfmt::skip]
const ITEM_FIELDS: [&str; 13] = [
    "key", "value", "merge", "increment", "delete", "check", "encoding", "content_type", "ttl", "initial_ttl", "if_match", "if_none_match", "redis_name",
];

/// Reads an item's fields and records an error for each one that has the wrong type.
fn read_draft_item<'a>(
    at: &str,
    errors: &mut ValidationErrors,
    fields: [Option<&'a RawValue>; 13],
) -> DraftItem<'a> {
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
    DraftItem {
        redis_name,
        key: key
            .and_then(|raw| json::field(raw, || json::pointer(at, "key"), "a string", errors))
            .map(|JsonString(text)| text),
        value: ValueInput::read(at, [value, encoding, content_type, ttl], errors),
        patch: PatchInput::read(at, [merge, increment, None, initial_ttl], errors),
        delete: delete
            .and_then(|raw| json::field(raw, || json::pointer(at, "delete"), "true", errors)),
        check: check
            .and_then(|raw| json::field(raw, || json::pointer(at, "check"), "true", errors)),
        if_match: if_match.and_then(|raw| {
            json::field(raw, || json::pointer(at, "if_match"), "a revision or an ETag", errors)
        }),
        if_none_match: if_none_match.and_then(|raw| {
            json::field(raw, || json::pointer(at, "if_none_match"), "\"*\"", errors)
        }),
        metadata: EntryMetadata::default(),
    }
}

impl<'a> From<BatchItemInput<'a>> for DraftItem<'a> {
    fn from(item: BatchItemInput<'a>) -> Self {
        Self {
            key: Some(item.key.0),
            redis_name: None,
            value: ValueInput {
                value: item.value.map(|JsonString(text)| ValueLiteral::Text(text)),
                encoding: item.encoding,
                content_type: item.content_type,
                ttl: item.ttl,
            },
            patch: PatchInput {
                merge: item.merge,
                increment: item.increment,
                ttl: None,
                initial_ttl: item.initial_ttl,
            },
            delete: item.delete,
            check: item.check,
            if_match: item.if_match,
            if_none_match: item.if_none_match,
            metadata: item.metadata,
        }
    }
}

/// Validates an item and returns it if it has no errors. Missing fields have already been reported.
/// The caller must set the size limit of a patch.
fn validate_item(
    draft: DraftItem<'_>,
    index: usize,
    errors: &mut ValidationErrors,
) -> Option<Item> {
    let DraftItem {
        key,
        value,
        patch,
        delete,
        check,
        if_match,
        if_none_match,
        metadata,
        redis_name,
    } = draft;
    let is_patch = patch.merge.is_some() || patch.increment.is_some();
    if key.is_none() && value.value.is_none() && !is_patch && delete.is_none() && check.is_none() {
        // The item is not an object or has no usable fields, which has already been reported.
        return None;
    }
    let errors_before = errors.count();
    let at = || format!("/items/{index}");
    let key = key.and_then(|text| {
        Key::new(&text)
            .map_err(|error| errors.push(json::pointer(&at(), "key"), error.to_string()))
            .ok()
    });
    let condition = parse_condition(if_match, if_none_match, at, errors);
    if let (Some(field), None) =
        (metadata.first_field.or(redis_name.map(|_| "redis_name")), &value.value)
    {
        errors.push(
            json::pointer(&at(), field),
            "this field is only allowed in an item with a value",
        );
    }
    // Generated clients send `false` for flags that are not set.
    let flags = (delete.filter(|is_set| *is_set), check.filter(|is_set| *is_set));
    let is_present = [
        value.encoding.is_some(),
        value.content_type.is_some(),
        value.ttl.is_some(),
        patch.initial_ttl.is_some(),
    ];
    let mut allow_only = |allowed: &[&str]| {
        for (field, _) in ["encoding", "content_type", "ttl", "initial_ttl"]
            .iter()
            .zip(is_present)
            .filter(|(_, is_present)| *is_present)
        {
            if !allowed.contains(field) {
                let required = if *field == "initial_ttl" { "an increment" } else { "a value" };
                errors.push(
                    json::pointer(&at(), field),
                    format!("this field is only allowed in an item with {required}"),
                );
            }
        }
    };
    let mutation = match (value.value.is_some(), is_patch, flags) {
        (true, false, (None, None)) => {
            allow_only(&["encoding", "content_type", "ttl"]);
            let ValueInput { value, encoding, content_type, ttl } = value;
            let value =
                validate_value(value, encoding.as_deref(), content_type.as_deref(), at, errors);
            let expiry = metadata.expiry_for_put(ttl, at, errors);
            value.map(|value| Mutation::put(value, expiry))
        }
        (false, true, (None, None)) => {
            allow_only(&["ttl", "initial_ttl"]);
            let patch = PatchInput { ttl: value.ttl, ..patch }.validate(&at(), errors);
            patch.map(|(edit, expiry)| Mutation::Patch(Patch { edit, expiry, value_bytes_max: 0 }))
        }
        (false, false, (Some(_), None)) => {
            allow_only(&[]);
            Some(Mutation::Delete)
        }
        (false, false, (None, Some(_))) => {
            allow_only(&[]);
            if condition.is_none() {
                errors.push(
                    json::pointer(&at(), "check"),
                    "a check requires if_match or if_none_match",
                );
            }
            Some(Mutation::Check)
        }
        _ => {
            errors.push(
                at(),
                "an item must have exactly one of value, merge, increment, \"delete\": true or \
                 \"check\": true",
            );
            None
        }
    };
    (errors.count() == errors_before).then_some(())?;
    Some(Item { key: key?, mutation: mutation?, condition })
}

fn parse_condition(
    if_match: Option<IfMatch>,
    if_none_match: Option<String>,
    at: impl Fn() -> String,
    errors: &mut ValidationErrors,
) -> Option<Condition> {
    let (field, condition) = match (if_match, if_none_match) {
        (None, None) => return None,
        (Some(_), Some(_)) => {
            ("if_none_match", Err("if_match and if_none_match cannot be combined"))
        }
        (Some(IfMatch::Revision(revision)), None) => {
            ("if_match", Ok(Condition::Revision(kvstore_types::Revision(revision))))
        }
        (Some(IfMatch::Tag(tag)), None) => ("if_match", conditions::if_match(&tag)),
        (None, Some(tag)) => ("if_none_match", conditions::if_none_match(&tag)),
    };
    condition.map_err(|detail| errors.push(json::pointer(&at(), field), detail)).ok()
}
