//! Lets an import continue a hash that has become a JSON object between two of its appends.
//!
//! A small hash is a JSON object again as soon as its last field with a TTL has expired, and the
//! server rejects an append to a JSON object. Such an object has no field TTLs to lose, so it is
//! stored again with an append of pairs. That makes it paged, and a paged hash stays paged.

use indexmap::IndexMap;
use kvstore_client::{AppendOptions, Client, ClientError, Entry, PageQuery};
use kvstore_types::{CollectionKind, Expiry, IdempotencyKey, Key, MediaType, Timestamp, Ttl};
use serde_json::value::{RawValue, to_raw_value};

use crate::{limits::SMALL_HASH_BYTES_MAX, paged_hash::survives_unescaping};

/// Stores the JSON object under `key` as a paged hash, so that the append with the options
/// `rejected` can be repeated. Returns `false` if the key holds any other value.
pub(crate) async fn make_paged(
    client: &Client,
    key: &Key,
    rejected: &AppendOptions,
) -> Result<bool, ClientError> {
    // Unlike a GET, this listing never shows a hash with field TTLs as a JSON object.
    let query =
        PageQuery { start: Some(key.clone()), end: Some(key.clone()), ..PageQuery::default() };
    let page = client.pages(&query).with_field_ttls().next_page().await?;
    let Some(entry) = page.into_iter().flatten().next() else { return Ok(false) };

    let Some(pairs) = pairs_of(&entry) else { return Ok(false) };
    let Some(options) = replacing_options(&entry, rejected) else { return Ok(false) };
    client.append_elements(key, CollectionKind::Hash, &pairs, &options).await?;
    Ok(true)
}

/// Returns the fields of a small JSON object as elements, if a hash can hold them exactly.
fn pairs_of(entry: &Entry) -> Option<Box<RawValue>> {
    let json = entry.value.as_ref()?;
    if entry.content_type.as_deref() != Some(MediaType::JSON) || json.len() > SMALL_HASH_BYTES_MAX {
        return None;
    }

    let fields: IndexMap<String, String> = serde_json::from_slice(json).ok()?;
    let is_exact = fields.keys().chain(fields.values()).all(|text| survives_unescaping(text));
    if fields.is_empty() || !is_exact {
        return None;
    }
    to_raw_value(&Vec::from_iter(fields)).ok()
}

/// Returns the options of an append that replaces an entry and keeps its expiry time.
fn replacing_options(entry: &Entry, rejected: &AppendOptions) -> Option<AppendOptions> {
    let mut options = AppendOptions::default();
    options.replace = true;
    options.redis_name.clone_from(&rejected.redis_name);

    if let Some(time) = &entry.expires_at {
        let micros = time.parse::<jiff::Timestamp>().ok()?.as_microsecond();
        options.expiry = Expiry::Set(Some(Ttl::until(Timestamp::from_micros(micros))));
    }
    if let Some(key) = &rejected.idempotency {
        // This write differs from the rejected append, so it needs its own idempotency key. The
        // revision makes that key unique if the hash has to be converted more than once.
        let derived_key = format!("{}+r{}", key.as_str(), entry.revision);
        options.idempotency = Some(IdempotencyKey::new(&derived_key).ok()?);
    }
    Some(options)
}
