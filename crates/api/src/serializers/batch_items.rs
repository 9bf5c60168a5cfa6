//! Parses and validates the JSON body of a batch request.
//!
//! 1. serde parses the body in a single pass if every item has the common form, `BatchItemInput`.
//!    Otherwise, that result is discarded and `parse_batch_by_field` starts again.
//! 2. Either parser produces one `DraftItem`, which is not validated yet, for each item.
//! 3. `CheckedItems::add` validates each draft, and keeps either the item or its errors.
//! 4. `WriteBatch::new` checks the valid items for duplicate keys. It runs even if other items were
//!    invalid, so that one response lists both kinds of error.

mod draft_item;

use std::fmt;

use bytes::Bytes;
use kvstore_service::LongName;
use kvstore_types::{
    BatchError, IdempotencyKey, Item, Key, Mutation, WriteBatch, limits::BATCH_ITEMS_MAX,
};
use serde::{
    Deserialize, Deserializer,
    de::{SeqAccess, Visitor},
};
use serde_json::value::RawValue;

use self::draft_item::{DraftItem, IfMatch};
use super::{
    entry_metadata::EntryMetadata,
    json::{self, JsonString},
    patch_body::PatchInput,
    put_body::{ValueInput, ValueLiteral},
    redis_name::read_redis_name,
    ttl_input::TtlInput,
};
use crate::{
    problem::{ApiProblem, ProblemKind, ValidationErrors},
    request::attachment::{attach_value, not_one_empty_item},
};

/// Parses the body of a batch request. `value_bytes_max` limits the size of patched values. Also
/// returns the original Redis names of the keys that are stored under a shortened name.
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
    let CheckedItems { valid: mut items, positions, names, mut errors, .. } = parse_items(text)?;
    if items.is_empty() && errors.count() > 0 {
        return Err(ApiProblem::with_errors(ProblemKind::BadBody, errors));
    }

    limit_patched_values(&mut items, value_bytes_max);
    if let Some(attachment) = attachment {
        attach_to_only_item(&mut items, attachment)?;
    }

    // Keep the keys so that duplicates can be named in error messages.
    let keys: Vec<Key> = items.iter().map(|item| item.key.clone()).collect();
    match WriteBatch::new(items, idempotency_key) {
        Ok(batch) => {
            if errors.count() == 0 {
                return Ok((batch, names));
            }
        }
        Err(BatchError::DuplicateKeys(duplicates)) => {
            record_duplicates(&duplicates, &keys, &positions, &mut errors);
        }
        Err(error) => errors.push("/items", error.to_string()),
    }

    Err(ApiProblem::with_errors(ProblemKind::BadBody, errors))
}

/// Parses and validates each item. Only a syntax error fails, and all other errors are collected.
fn parse_items(text: &str) -> Result<CheckedItems, ApiProblem> {
    match serde_json::from_str::<BatchInput>(text) {
        Ok(batch) => Ok(batch.items),
        Err(error) if json::is_syntax_error(&error) => Err(json::syntax_problem(&error)),
        Err(_) => {
            // Deserialization stopped at the first unexpected field or type, so the rest of the
            // text may still contain a syntax error.
            json::check_syntax(text)?;

            let mut checked = CheckedItems::default();
            for draft in parse_batch_by_field(text, &mut checked.errors) {
                checked.add(draft);
            }
            Ok(checked)
        }
    }
}

/// Parses the batch a second time, field by field, after deserialization has failed. This accepts
/// the items that `BatchItemInput` does not cover, and reports every structural error.
fn parse_batch_by_field<'a>(text: &'a str, errors: &mut ValidationErrors) -> Vec<DraftItem<'a>> {
    let Some([items]) = json::fields(text, "", &["items"], errors) else { return Vec::new() };
    let Some(items) = json::batch_items(items, errors) else { return Vec::new() };

    // An empty draft stands in for an item that is not an object, so later items keep their index.
    let drafts = items.into_iter().enumerate().map(|(index, raw)| {
        DraftItem::read(raw, &format!("/items/{index}"), errors).unwrap_or_default()
    });
    drafts.collect()
}

fn limit_patched_values(items: &mut [Item], value_bytes_max: usize) {
    for item in items {
        if let Mutation::Patch(patch) = &mut item.mutation {
            patch.value_bytes_max = value_bytes_max;
        }
    }
}

/// Uses the attachment as the value of the batch's only item, which must be a put.
fn attach_to_only_item(items: &mut [Item], attachment: Bytes) -> Result<(), ApiProblem> {
    let [Item { mutation: Mutation::Put { value, .. }, .. }] = items else {
        return Err(not_one_empty_item());
    };

    *value = attach_value(value, attachment)?;
    Ok(())
}

/// Records an error for each pair of a duplicate and the first occurrence of its key. The pairs are
/// indexes of valid items, and `keys` and `positions` have one element for each valid item.
fn record_duplicates(
    duplicates: &[(usize, usize)],
    keys: &[Key],
    positions: &[usize],
    errors: &mut ValidationErrors,
) {
    for &(duplicate, first) in duplicates {
        let key = keys.get(duplicate).map(ToString::to_string).unwrap_or_default();
        let position = positions.get(duplicate).unwrap_or(&duplicate);
        let first_position = positions.get(first).unwrap_or(&first);

        let detail =
            format!("the key \"{key}\" is a duplicate of the key at /items/{first_position}");
        errors.push(format!("/items/{position}/key"), detail);
    }
}

/// The common form of an item, which is parsed in a single pass. Other valid items, such as those
/// with a value that is not a string, are left to `parse_batch_by_field`.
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
    /// The index in the request of each valid item. If only item 1 of three is invalid, this is
    /// `[0, 2]`.
    positions: Vec<usize>,
    /// The original Redis names from the items' `redis_name` fields.
    names: Vec<LongName>,
    /// The number of items so far, including the invalid ones.
    count: usize,
    errors: ValidationErrors,
}

impl CheckedItems {
    fn add(&mut self, draft: DraftItem<'_>) {
        let index = self.count;
        self.count += 1;

        let redis_name = draft.redis_name;
        let Some(item) = draft.validate(index, &mut self.errors) else { return };
        if let Some(raw) = redis_name {
            let at = format!("/items/{index}");
            self.names.extend(read_redis_name(raw, &item.key, &at, &mut self.errors));
        }

        self.positions.push(index);
        self.valid.push(item);
    }
}

/// Deserializes the items and stops at the batch limit, so that a body with millions of empty
/// objects cannot allocate millions of structs.
fn deserialize_items<'de, D: Deserializer<'de>>(deserializer: D) -> Result<CheckedItems, D::Error> {
    deserializer.deserialize_seq(ItemsVisitor)
}

struct ItemsVisitor;

impl<'de> Visitor<'de> for ItemsVisitor {
    type Value = CheckedItems;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of items")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Self::Value, A::Error> {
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
