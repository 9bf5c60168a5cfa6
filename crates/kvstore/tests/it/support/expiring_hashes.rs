//! Helpers that store and read hashes with field TTLs over HTTP.

#![expect(
    clippy::indexing_slicing,
    reason = "indexing a JSON value returns null instead of panicking"
)]

use kvstore_storage::{Clock as _, SystemClock};
use kvstore_types::escape;
use serde_json::{Value, json};

use crate::{
    server::collections::{call, get},
    support::running::ServerProcess,
};

/// A time in Unix milliseconds that no test reaches. Other deadlines are slightly later.
pub(crate) const FAR_MS: u64 = 4_100_000_000_000;

/// The elements of a hash, sorted by field, and the expiry time of its key.
pub(crate) type HashContents = (Vec<Value>, Value);

/// Returns a field that expires at a time in Unix milliseconds.
pub(crate) fn expiring(field: &str, value: &str, deadline: u64) -> Value {
    json!([field, value, deadline.to_string()])
}

pub(crate) fn now_ms() -> u64 {
    (SystemClock::default().wall().as_micros() / 1_000) as u64
}

/// Returns numbered fields. Every third one has no TTL, and many others share their deadline.
pub(crate) fn numbered_fields(count: u64, value: &str, first_deadline: u64) -> Vec<Value> {
    let field = |number: u64| match number % 3 {
        0 => json!([format!("f{number}"), value]),
        _ => expiring(&format!("f{number}"), value, first_deadline + number % 5),
    };
    (0..count).map(field).collect()
}

#[track_caller]
pub(crate) fn append(server: &ServerProcess, key: &str, fields: &[Value]) {
    call(server, &format!("POST elements/{key}/"), &json!({ "type": "hash", "elements": fields }));
}

/// Stores every variation of a hash with field TTLs, and returns their names without the prefix.
pub(crate) fn store_variations(server: &ServerProcess, prefix: &str) -> Vec<&'static str> {
    let binary = escape::to_text(b"\0\xff\"\n\\\xf4\x8f\xb8\x80");
    let binary_field = expiring(&binary, &binary, FAR_MS);
    let large_field = expiring("large", &"v".repeat(1_200_000), FAR_MS);

    let variations = [
        ("small", numbered_fields(7, "v", FAR_MS)),
        ("only-ttls", vec![expiring("", "", FAR_MS), expiring("last", "v", (1 << 46) - 1)]),
        ("binary", vec![binary_field.clone(), json!(["plain", binary])]),
        ("paged", numbered_fields(1_200, "v", FAR_MS)),
        ("paged-binary", [numbered_fields(200, &binary, FAR_MS), vec![binary_field]].concat()),
        ("large-value", [numbered_fields(4, "v", FAR_MS), vec![large_field]].concat()),
        ("small-key-ttl", numbered_fields(3, "v", FAR_MS)),
        ("paged-key-ttl", numbered_fields(200, "v", FAR_MS)),
    ];
    for (name, fields) in &variations {
        let mut body = json!({ "type": "hash", "elements": fields });
        if name.ends_with("key-ttl") {
            body["expires_at"] = json!("2099-01-01T00:00:00Z");
        }
        call(server, &format!("POST elements/{prefix}{name}/"), &body);
    }
    variations.into_iter().map(|(name, _)| name).collect()
}

/// Reads a hash that has field TTLs or is paged.
#[track_caller]
pub(crate) fn contents(server: &ServerProcess, key: &str) -> HashContents {
    let mut fields = Vec::new();
    let mut cursor = String::new();
    loop {
        let page =
            get(server, &format!("elements/{key}/?field_ttls=true&limit=900&cursor={cursor}"));
        fields.extend(page["elements"].as_array().expect("elements").iter().cloned());
        let Some(next) = page["next_cursor"].as_str() else { break };
        next.clone_into(&mut cursor);
    }
    fields.sort_by_key(|field| field[0].to_string());

    let listing = get(server, &format!("kv/?start={key}&end={key}&keys_only=true"));
    (fields, listing["results"][0]["expires_at"].clone())
}

/// Returns the contents of several hashes.
#[track_caller]
pub(crate) fn contents_of(
    server: &ServerProcess,
    prefix: &str,
    names: &[&str],
) -> Vec<HashContents> {
    names.iter().map(|name| contents(server, &format!("{prefix}{name}"))).collect()
}

/// Returns whether a hash is stored in pages.
#[track_caller]
pub(crate) fn is_paged(server: &ServerProcess, key: &str) -> bool {
    let listing = get(server, &format!("kv/?start={key}&end={key}&field_ttls=true"));
    listing["results"][0]["value"].as_str().is_some_and(|head| head.starts_with("{\"tree\""))
}
