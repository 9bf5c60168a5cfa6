//! Generates the keys and values of the benchmark's records. Records are numbered from 0.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use kvstore_client::ClientError;
use kvstore_types::Key;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::distribution::scramble;

/// The fixed string that follows the prefix in every key.
const KEY_STEM: &str = "user";
/// The number of hexadecimal digits at the end of every key.
const KEY_DIGITS: usize = 16;
/// The extra length of the random buffer, so that values can start at different offsets.
const EXTRA_RANDOM_BYTES: usize = 64 << 10;
const ALPHABET: &[u8; 64] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ-_";

#[derive(Debug)]
pub(super) struct BenchRecords {
    prefix: String,
    /// The number of records that exist before the workload starts.
    loaded: u64,
    /// The current number of records, including inserts that are still in flight.
    count: AtomicU64,
    value_bytes: usize,
    /// The buffer that all values are slices of.
    random_bytes: Bytes,
}

impl BenchRecords {
    pub(super) fn new(prefix: &str, loaded: u64, value_bytes: usize, seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let random_bytes =
            (0..value_bytes + EXTRA_RANDOM_BYTES).map(|_| random_letter(&mut random)).collect();

        Self {
            prefix: prefix.to_owned(),
            loaded,
            count: AtomicU64::new(loaded),
            value_bytes,
            random_bytes,
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    pub(super) const fn loaded(&self) -> u64 {
        self.loaded
    }

    pub(super) const fn value_bytes(&self) -> usize {
        self.value_bytes
    }

    pub(super) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Allocates the number of the next record to insert.
    pub(super) fn allocate_number(&self) -> u64 {
        self.count.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the key of a record. As in YCSB, consecutive record numbers do not produce adjacent
    /// keys.
    pub(super) fn key(&self, number: u64) -> Result<Key, ClientError> {
        let text = format!("{}{KEY_STEM}{:0KEY_DIGITS$x}", self.prefix, scramble(number));
        Key::new(&text).map_err(|error| ClientError::BadAnswer(error.to_string()))
    }

    /// Returns a random string value that compresses poorly.
    pub(super) fn value(&self, random: &mut impl RngExt) -> Bytes {
        let from = random.random_range(0..=EXTRA_RANDOM_BYTES);
        self.random_bytes.slice(from..from + self.value_bytes)
    }

    pub(super) fn is_record_key(&self, key: &Key) -> bool {
        let Some(after_prefix) = key.as_str().strip_prefix(&self.prefix) else { return false };
        let Some(digits) = after_prefix.strip_prefix(KEY_STEM) else { return false };
        digits.len() == KEY_DIGITS
            && digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
    }
}

fn random_letter(random: &mut impl RngExt) -> u8 {
    let index = random.random_range(0..ALPHABET.len());
    ALPHABET.get(index).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_keys_are_recognized_as_records() {
        let records = BenchRecords::new("bench/", 10, 100, 1);
        for number in [0, 1, 9, u64::MAX - 1] {
            assert!(records.is_record_key(&records.key(number).expect("a key")), "{number}");
        }
        for foreign in [
            "bench/",
            "bench/user",
            "bench/user00000000000000zz",
            "bench/user00000000000000000",
            "other/user0000000000000000",
        ] {
            assert!(!records.is_record_key(&Key::new(foreign).expect("a key")), "{foreign}");
        }
    }

    #[test]
    fn values_have_the_requested_length_and_differ() {
        for bytes in [1, 100, 100_000] {
            let records = BenchRecords::new("bench/", 10, bytes, 1);
            let mut random = StdRng::seed_from_u64(1);
            assert_eq!(records.value(&mut random).len(), bytes);
        }
        let records = BenchRecords::new("bench/", 10, 100, 1);
        let mut random = StdRng::seed_from_u64(1);
        assert_ne!(records.value(&mut random), records.value(&mut random));
    }
}
