//! Deserialization of the items of a batch, from JSON to domain types.

use std::{borrow::Cow, fmt};

use kvstore_types::{
    BatchError, Condition, IdempotencyKey, Item, Key, Mutation, Patch, WriteBatch,
    limits::BATCH_ITEMS_MAX,
};
use serde::{Deserialize, Deserializer, de::Visitor};
use serde_json::value::RawValue;

use super::{
    given_ttl::GivenTtl,
    json::{self, Text},
    patch_body::GivenPatch,
    put_body::{Given, GivenValue, value_of},
};
use crate::{
    problem::{Faults, Kind, Problem},
    request::conditions,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ItemIn<'a> {
    #[serde(borrow)]
    key: Text<'a>,
    #[serde(borrow, default, deserialize_with = "json::present")]
    value: Option<Text<'a>>,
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
    ttl: Option<GivenTtl>,
    #[serde(default, deserialize_with = "json::present")]
    if_match: Option<IfMatch>,
    #[serde(default, deserialize_with = "json::present")]
    if_none_match: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BatchIn<'a> {
    #[serde(borrow, deserialize_with = "drafts_in")]
    items: Vec<Draft<'a>>,
}

/// `if_match` of an item: a revision as a number, or an ETag.
enum IfMatch {
    Revision(u64),
    Tag(String),
}

impl<'de> Deserialize<'de> for IfMatch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct NumberOrText;
        impl Visitor<'_> for NumberOrText {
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
        deserializer.deserialize_any(NumberOrText)
    }
}

/// Items up to the limit and no further: a body of millions of empty objects must not become millions of structs.
fn drafts_in<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Draft<'de>>, D::Error> {
    struct Items;
    impl<'de> Visitor<'de> for Items {
        type Value = Vec<Draft<'de>>;
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an array of items")
        }
        fn visit_seq<A: serde::de::SeqAccess<'de>>(
            self,
            mut sequence: A,
        ) -> Result<Self::Value, A::Error> {
            let mut items = Vec::new();
            while let Some(item) = sequence.next_element::<ItemIn<'_>>()? {
                if items.len() == BATCH_ITEMS_MAX {
                    return Err(serde::de::Error::custom("too many items"));
                }
                items.push(Draft::from(item));
            }
            Ok(items)
        }
    }
    deserializer.deserialize_seq(Items)
}

/// What is known of an item before its rules are checked.
#[derive(Default)]
struct Draft<'a> {
    key: Option<Cow<'a, str>>,
    value: GivenValue<'a>,
    /// Its time to live stands with the value.
    patch: GivenPatch<'a>,
    delete: Option<bool>,
    check: Option<bool>,
    if_match: Option<IfMatch>,
    if_none_match: Option<String>,
}

/// Parses the body of a batch. `value_bytes_max` holds for what patches make of a value.
///
/// # Errors
/// 400 with each fault.
pub(crate) fn parse_batch(
    body: &[u8],
    idempotency_key: Option<IdempotencyKey>,
    value_bytes_max: usize,
) -> Result<WriteBatch, Problem> {
    let text = json::text(body)?;
    let mut faults = Faults::default();
    let drafts = match serde_json::from_str::<BatchIn<'_>>(text) {
        Ok(batch) => batch.items,
        Err(error) if json::is_syntax(&error) => return Err(json::syntax(&error)),
        Err(_) => {
            json::check_syntax(text)?;
            draft_batch(text, &mut faults)
        }
    };
    let mut positions = Vec::with_capacity(drafts.len());
    let mut items = Vec::with_capacity(drafts.len());
    for (index, draft) in drafts.into_iter().enumerate() {
        if let Some(item) = item(draft, index, value_bytes_max, &mut faults) {
            positions.push(index);
            items.push(item);
        }
    }
    if items.is_empty() && faults.count() > 0 {
        return Err(Problem::with_faults(Kind::BadItems, faults));
    }
    // Keys are kept aside only where there is something to tell about them.
    let keys: Vec<Key> = items.iter().map(|item| item.key.clone()).collect();
    match WriteBatch::new(items, idempotency_key) {
        Ok(batch) if faults.count() == 0 => return Ok(batch),
        Ok(_) => {}
        Err(BatchError::DuplicateKeys(duplicates)) => {
            let position = |at: usize| positions.get(at).copied().unwrap_or(at);
            for (at, first) in duplicates {
                let key = keys.get(at).map(ToString::to_string).unwrap_or_default();
                let detail = format!(
                    "the key \"{key}\" occurs twice: here and at /items/{}",
                    position(first)
                );
                faults.push(format!("/items/{}/key", position(at)), detail);
            }
        }
        Err(error) => faults.push("/items", error.to_string()),
    }
    Err(Problem::with_faults(Kind::BadItems, faults))
}

/// Goes through a batch that does not fit, and notes every fault of form.
fn draft_batch<'a>(text: &'a str, faults: &mut Faults) -> Vec<Draft<'a>> {
    let Some([items]) = json::members(text, "", &["items"], faults) else { return Vec::new() };
    let too_long = |items| BatchError::TooLong { items }.to_string();
    let items =
        json::elements(items, "items", BATCH_ITEMS_MAX, too_long, faults).unwrap_or_default();
    let drafts = items.into_iter().enumerate().map(|(index, raw)| {
        let at = format!("/items/{index}");
        let members = json::members(raw.get(), &at, &MEMBERS, faults)?;
        if members[0].is_none() {
            faults.push(json::pointer(&at, "key"), "the member is missing");
        }
        Some(draft(&at, faults, members))
    });
    drafts.map(Option::unwrap_or_default).collect()
}

/// The members of an item.
#[rustfmt::skip]
const MEMBERS: [&str; 12] = [
    "key", "value", "merge", "increment", "delete", "check", "encoding", "content_type", "ttl", "initial_ttl", "if_match", "if_none_match",
];

/// Reads the members of an item one by one, noting each that has another type than it must.
fn draft<'a>(at: &str, faults: &mut Faults, members: [Option<&'a RawValue>; 12]) -> Draft<'a> {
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
    ] = members;
    Draft {
        key: key
            .and_then(|raw| json::member(raw, || json::pointer(at, "key"), "a string", faults))
            .map(|Text(text)| text),
        value: GivenValue::read(at, [value, encoding, content_type, ttl], faults),
        patch: GivenPatch::read(at, [merge, increment, None, initial_ttl], faults),
        delete: delete
            .and_then(|raw| json::member(raw, || json::pointer(at, "delete"), "true", faults)),
        check: check
            .and_then(|raw| json::member(raw, || json::pointer(at, "check"), "true", faults)),
        if_match: if_match.and_then(|raw| {
            json::member(raw, || json::pointer(at, "if_match"), "a revision or an ETag", faults)
        }),
        if_none_match: if_none_match.and_then(|raw| {
            json::member(raw, || json::pointer(at, "if_none_match"), "\"*\"", faults)
        }),
    }
}

impl<'a> From<ItemIn<'a>> for Draft<'a> {
    fn from(item: ItemIn<'a>) -> Self {
        Self {
            key: Some(item.key.0),
            value: GivenValue {
                value: item.value.map(|Text(text)| Given::Text(text)),
                encoding: item.encoding,
                content_type: item.content_type,
                ttl: item.ttl,
            },
            patch: GivenPatch {
                merge: item.merge,
                increment: item.increment,
                ttl: None,
                initial_ttl: item.initial_ttl,
            },
            delete: item.delete,
            check: item.check,
            if_match: item.if_match,
            if_none_match: item.if_none_match,
        }
    }
}

/// An item, if it breaks no rule. A member that is missing here was noted already.
fn item(
    draft: Draft<'_>,
    index: usize,
    value_bytes_max: usize,
    faults: &mut Faults,
) -> Option<Item> {
    let Draft { key, value, patch, delete, check, if_match, if_none_match } = draft;
    let is_patch = patch.merge.is_some() || patch.increment.is_some();
    if key.is_none() && value.value.is_none() && !is_patch && delete.is_none() && check.is_none() {
        // It is no object, or one without anything that counts, and was noted.
        return None;
    }
    let before = faults.count();
    let at = || format!("/items/{index}");
    let key = key.and_then(|text| {
        Key::new(&text)
            .map_err(|error| faults.push(json::pointer(&at(), "key"), error.to_string()))
            .ok()
    });
    let condition = condition_of(if_match, if_none_match, at, faults);
    // Generated clients send what is not set as false.
    let flags = (delete.filter(|is_set| *is_set), check.filter(|is_set| *is_set));
    let is_given = [
        value.encoding.is_some(),
        value.content_type.is_some(),
        value.ttl.is_some(),
        patch.initial_ttl.is_some(),
    ];
    let mut refuse = |allowed: &[&str]| {
        for (member, _) in ["encoding", "content_type", "ttl", "initial_ttl"]
            .iter()
            .zip(is_given)
            .filter(|(_, is_given)| *is_given)
        {
            if !allowed.contains(member) {
                let owner = if *member == "initial_ttl" { "an increment" } else { "a value" };
                faults.push(
                    json::pointer(&at(), member),
                    format!("it belongs to {owner}, and the item has none"),
                );
            }
        }
    };
    let mutation = match (value.value.is_some(), is_patch, flags) {
        (true, false, (None, None)) => {
            refuse(&["encoding", "content_type", "ttl"]);
            let GivenValue { value, encoding, content_type, ttl } = value;
            let value = value_of(value, encoding.as_deref(), content_type.as_deref(), at, faults);
            let expiry = GivenTtl::of_value(ttl, at, faults);
            value.map(|value| Mutation::put(value, expiry))
        }
        (false, true, (None, None)) => {
            refuse(&["ttl", "initial_ttl"]);
            let patch = GivenPatch { ttl: value.ttl, ..patch }.check(&at(), faults);
            patch.map(|(edit, expiry)| Mutation::Patch(Patch { edit, expiry, value_bytes_max }))
        }
        (false, false, (Some(_), None)) => {
            refuse(&[]);
            Some(Mutation::Delete)
        }
        (false, false, (None, Some(_))) => {
            refuse(&[]);
            if condition.is_none() {
                faults.push(
                    json::pointer(&at(), "check"),
                    "a check has a condition: if_match or if_none_match",
                );
            }
            Some(Mutation::Check)
        }
        _ => {
            faults.push(at(), "an item has exactly one of value, merge, increment, \"delete\": true and \"check\": true");
            None
        }
    };
    (faults.count() == before).then_some(())?;
    Some(Item { key: key?, mutation: mutation?, condition })
}

fn condition_of(
    if_match: Option<IfMatch>,
    if_none_match: Option<String>,
    at: impl Fn() -> String,
    faults: &mut Faults,
) -> Option<Condition> {
    let (member, condition) = match (if_match, if_none_match) {
        (None, None) => return None,
        (Some(_), Some(_)) => {
            ("if_none_match", Err("if_match and if_none_match can't be used together"))
        }
        (Some(IfMatch::Revision(revision)), None) => {
            ("if_match", Ok(Condition::Revision(kvstore_types::Revision(revision))))
        }
        (Some(IfMatch::Tag(tag)), None) => ("if_match", conditions::if_match(&tag)),
        (None, Some(tag)) => ("if_none_match", conditions::if_none_match(&tag)),
    };
    condition.map_err(|detail| faults.push(json::pointer(&at(), member), detail)).ok()
}
