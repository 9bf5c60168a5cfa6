//! Parses the JSON object that a [dump tool](super) writes for one Redis key. The object includes
//! the key's name if it comes from redis-dump, but not if it comes from redis-dump-load.

use kvstore_types::CollectionKind;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{import::redis::visitor::RedisElement, json::RawFields};

/// The TTL of a key that has expired.
const EXPIRED_TTL_MILLIS: i64 = -2_000;

/// The fields that a key has in either format.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DumpedKey<'a> {
    pub(super) db: Option<u64>,
    pub(super) key: Option<String>,
    pub(super) r#type: String,
    #[serde(borrow)]
    pub(super) value: &'a RawValue,
    /// The TTL in seconds. It is -1 or missing if the key does not expire, and -2 if the key has
    /// expired.
    pub(super) ttl: Option<f64>,
    /// The expiry time as a Unix timestamp in seconds.
    pub(super) expireat: Option<f64>,
    #[serde(borrow)]
    pub(super) size: Option<&'a RawValue>,
}

/// Parses an item.
pub(super) fn parse_item(text: &str) -> Option<DumpedKey<'_>> {
    let key: DumpedKey<'_> = serde_json::from_str(text).ok()?;
    (key.db.is_some() && key.key.is_some()).then_some(key)
}

/// Parses a wrapper, if its value fits its type.
pub(super) fn parse_wrapper(text: &str) -> Option<DumpedKey<'_>> {
    if !text.starts_with('{') {
        return None;
    }

    let key: DumpedKey<'_> = serde_json::from_str(text).ok()?;
    let is_redis_type = match key.r#type.as_str() {
        "string" => key.value.get().starts_with('"'),
        "stream" => false,
        other => CollectionKind::from_name(other)
            .and_then(|kind| parse_elements(kind, key.value.get()))
            .is_some(),
    };

    (is_redis_type && key.key.is_none()).then_some(key)
}

/// Returns the expiry time in Unix milliseconds for the fields `expireat` and `ttl`.
pub(super) fn expiry_millis(
    expireat: Option<f64>,
    ttl: Option<f64>,
    now_millis: i64,
) -> Option<i64> {
    if let Some(seconds) = expireat {
        return Some(to_millis(seconds));
    }

    // redis-dump writes 0 for a key that has less than a second left. The TTL of an expired key is
    // kept, so that its expiry time is in the past. Any other negative TTL means no expiry.
    let seconds = ttl?;
    let expires = seconds >= 0.0 || to_millis(seconds) == EXPIRED_TTL_MILLIS;
    expires.then(|| now_millis.saturating_add(to_millis(seconds)))
}

fn to_millis(seconds: f64) -> i64 {
    (seconds * 1_000.0).round() as i64
}

pub(super) fn parse_elements(kind: CollectionKind, json: &str) -> Option<Vec<RedisElement>> {
    match kind {
        CollectionKind::Hash => {
            let RawFields(fields) = RawFields::parse(json)?;
            fields.into_iter().map(|(name, value)| parse_field(name, value)).collect()
        }
        CollectionKind::SortedSet => {
            let pairs: Vec<(String, &RawValue)> = serde_json::from_str(json).ok()?;
            pairs.into_iter().map(|(member, score)| parse_scored(member, score)).collect()
        }
        _ => {
            let members: Vec<String> = serde_json::from_str(json).ok()?;
            Some(members.into_iter().map(|member| RedisElement::Member(member.into())).collect())
        }
    }
}

fn parse_field(name: String, value: &RawValue) -> Option<RedisElement> {
    let value: String = serde_json::from_str(value.get()).ok()?;
    Some(RedisElement::Field(name.into(), value.into()))
}

fn parse_scored(member: String, score: &RawValue) -> Option<RedisElement> {
    // The standard library parses every digit exactly, which serde_json does not.
    let score = score.get().trim_matches('"').parse::<f64>().ok()?;
    (!score.is_nan()).then(|| RedisElement::Scored(member.into(), score))
}
