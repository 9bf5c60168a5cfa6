//! Detects keys that occur more than once in an input, in bounded memory.

use std::{cmp::Ordering, hash::BuildHasher};

use foldhash::HashSet;
use kvstore_types::Key;

use crate::limits::IMPORT_KEYS_COMPARED_MAX;

/// Remembers the hashes of the first keys of an input, and the previous key.
pub(super) struct RepeatedKeys {
    hashes: HashSet<u64>,
    hashes_max: usize,
    previous: Option<Key>,
    /// Whether the keys have been in ascending order, in which case all repetitions are adjacent.
    is_sorted: bool,
    /// The number of keys whose hashes were not remembered.
    forgotten: u64,
}

impl Default for RepeatedKeys {
    fn default() -> Self {
        Self {
            hashes: HashSet::default(),
            hashes_max: IMPORT_KEYS_COMPARED_MAX,
            previous: None,
            is_sorted: true,
            forgotten: 0,
        }
    }
}

impl RepeatedKeys {
    /// Records a key and returns whether it has occurred before.
    pub(super) fn is_repeated(&mut self, key: &Key) -> bool {
        let previous = self.previous.replace(key.clone());
        let order = previous.map(|previous| previous.cmp(key));
        if order == Some(Ordering::Greater) {
            self.is_sorted = false;
        }

        if self.hashes.len() < self.hashes_max {
            let is_new = self.hashes.insert(hash(key));
            return !is_new;
        }

        let is_repeated = order == Some(Ordering::Equal) || self.hashes.contains(&hash(key));
        if !is_repeated {
            self.forgotten += 1;
        }
        is_repeated
    }

    /// Returns a warning if a repetition may have gone unnoticed.
    pub(super) fn warning(&self) -> Option<String> {
        // An unnoticed repetition takes two forgotten keys that are not adjacent.
        (self.forgotten > 1 && !self.is_sorted).then(|| {
            format!(
                "the input is not sorted by key, so only the first {} keys were checked for \
                 repetitions",
                self.hashes_max
            )
        })
    }
}

pub(super) fn hash(key: &Key) -> u64 {
    foldhash::quality::FixedState::with_seed(0).hash_one(key.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetition_beyond_the_limit_is_found_or_the_limit_is_reported() {
        for (keys, repeated, warns) in
            [("abcdde", "d", false), ("baca", "a", false), ("bacdbc", "b", true)]
        {
            let mut seen = RepeatedKeys { hashes_max: 2, ..RepeatedKeys::default() };
            let found: String = keys
                .chars()
                .filter(|key| seen.is_repeated(&Key::new(&key.to_string()).expect("a key")))
                .collect();
            assert_eq!((&*found, seen.warning().is_some()), (repeated, warns), "{keys}");
            assert_eq!(seen.hashes.len(), 2);
        }
    }
}
