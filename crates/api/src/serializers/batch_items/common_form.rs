//! Deserializes a batch in a single pass, which works if all of its items have the common form.

use std::fmt;

use kvstore_types::limits::BATCH_ITEMS_MAX;
use serde::{
    Deserialize, Deserializer,
    de::{SeqAccess, Visitor},
};
use serde_json::value::RawValue;

use super::{checked_items::CheckedItems, draft_item::DraftItem, if_match::IfMatch};
use crate::serializers::{
    entry_metadata::EntryMetadata,
    json::{self, JsonString},
    ttl_input::TtlInput,
    value_input::{ValueInput, ValueLiteral},
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BatchInput {
    #[serde(deserialize_with = "deserialize_items")]
    pub(super) items: CheckedItems,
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
            },
            ttl: item.ttl,
            merge: item.merge,
            increment: item.increment,
            initial_ttl: item.initial_ttl,
            delete: item.delete,
            check: item.check,
            if_match: item.if_match,
            if_none_match: item.if_none_match,
            metadata: item.metadata,
        }
    }
}
