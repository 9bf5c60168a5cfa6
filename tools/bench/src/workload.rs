//! Generates the keys, values and batch bodies for the benchmarks. Every server receives the same
//! data.

use std::{
    fmt::Write,
    sync::atomic::{AtomicBool, Ordering},
};

use serde::Deserialize;

/// The base path of the REST API.
pub(crate) const BASE: &str = "/kv-store/v1";
/// The number of keys in the standard benchmark.
const KEYS: u64 = 100_000;
/// The number of keys in a smoke test, which would otherwise spend most of its time loading them.
const QUICK_KEYS: u64 = 10_000;
/// The size of a value in the standard benchmark.
pub(crate) const VALUE_BYTES: usize = 100;
pub(crate) const BATCH_ITEMS: usize = 1_000;
pub(crate) const PAGE_ENTRIES: usize = 100;
/// The key that hot-key workloads use.
pub(crate) const HOT_KEY: u64 = 4_711;

static IS_QUICK: AtomicBool = AtomicBool::new(false);

/// Switches to the smaller key count of a smoke test.
pub(crate) fn use_few_keys() {
    IS_QUICK.store(true, Ordering::Relaxed);
}

/// Returns the number of keys.
pub(crate) fn key_count() -> u64 {
    if IS_QUICK.load(Ordering::Relaxed) { QUICK_KEYS } else { KEYS }
}

/// The characters used in values. None of them needs escaping in JSON.
pub(crate) const ALPHABET: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Returns a 16-byte key in the format that redis-benchmark uses.
pub(crate) fn key(number: u64) -> String {
    format!("key:{number:012}")
}

/// Returns the URL path of a key.
pub(crate) fn key_path(number: u64) -> String {
    format!("{BASE}/kv/{}/", key(number))
}

/// Returns a pseudo-random string seeded by `number`, so that compression does not distort the
/// results.
pub(crate) fn value(number: u64, bytes: usize) -> String {
    let mut state = number;
    let mut text = String::with_capacity(bytes + 8);
    while text.len() < bytes {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^= mixed >> 31;
        for byte in mixed.to_le_bytes() {
            text.push(char::from(*ALPHABET.get(usize::from(byte & 63)).unwrap_or(&b'A')));
        }
    }
    text.truncate(bytes);
    text
}

/// Maps `position` through a permutation of the numbers below `count`, so that keys are not loaded
/// in sorted order.
pub(crate) fn scattered(position: u64, count: u64) -> u64 {
    /// This is prime, so it is coprime to every count that is not a multiple of it.
    const STRIDE: u64 = 7_368_787;
    position.wrapping_mul(STRIDE) % count
}

/// Returns the JSON body of a batch that puts the given keys.
pub(crate) fn batch_body(numbers: impl Iterator<Item = u64>, value_bytes: usize) -> String {
    let mut body = String::from(r#"{"items":["#);
    for (position, number) in numbers.enumerate() {
        let comma = if position == 0 { "" } else { "," };
        // Writing to a `String` cannot fail.
        let _ = write!(
            body,
            r#"{comma}{{"key":"{}","value":"{}"}}"#,
            key(number),
            value(number, value_bytes)
        );
    }
    body.push_str("]}");
    body
}

/// The fields of an entry that the benchmark checks.
#[derive(Debug, Deserialize)]
pub(crate) struct CheckedEntry {
    pub(crate) key: String,
    pub(crate) value: String,
    pub(crate) version: u64,
}

/// A page of entries.
#[derive(Debug, Deserialize)]
pub(crate) struct CheckedPage {
    pub(crate) count: usize,
    pub(crate) results: Vec<CheckedEntry>,
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn keys_and_values_have_the_stated_sizes() {
        assert_eq!(key(7).len(), 16);
        assert_eq!(value(7, VALUE_BYTES).len(), VALUE_BYTES);
        assert_eq!(value(7, 200), value(7, 200));
        assert_ne!(value(7, 200), value(8, 200));
    }

    #[test]
    fn scattered_visits_every_number_once() {
        for count in [1, 2, 1_000, 100_000] {
            let visited: HashSet<u64> =
                (0..count).map(|position| scattered(position, count)).collect();
            assert_eq!(visited.len() as u64, count, "count {count}");
        }
    }

    #[test]
    fn batch_body_contains_every_item() {
        let body: serde_json::Value = serde_json::from_str(&batch_body(0..3, 5)).unwrap();
        assert_eq!(body["items"].as_array().unwrap().len(), 3);
        assert_eq!(body["items"][2]["key"], "key:000000000002");
    }
}
