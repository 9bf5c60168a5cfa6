//! Indexes a node's subscriptions by their kind and name.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;

use super::subscription::Subscription;
use crate::node::{prefix_index::PrefixIndex, subscriber_counts::SubscriptionKind};

#[derive(Default)]
pub(super) struct SubscriptionRegistry {
    pub(super) channels: Subscribers,
    pub(super) shard_channels: Subscribers,
    pub(super) patterns: Subscribers,
    /// The keys of `patterns`.
    pub(super) pattern_index: PatternIndex,
    /// Whether the task that delivers messages is running.
    pub(super) is_delivering: bool,
}

/// Subscriptions, keyed by channel or pattern and then by subscription ID.
pub(super) type Subscribers = HashMap<Bytes, HashMap<u64, Arc<Subscription>>>;

/// Patterns by the literal text with which they start.
#[derive(Default)]
pub(super) struct PatternIndex(PrefixIndex<Bytes>);

impl SubscriptionRegistry {
    pub(super) const fn subscribers_mut(&mut self, kind: SubscriptionKind) -> &mut Subscribers {
        match kind {
            SubscriptionKind::Channel => &mut self.channels,
            SubscriptionKind::ShardChannel => &mut self.shard_channels,
            SubscriptionKind::Pattern => &mut self.patterns,
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Subscription>> {
        let by_kind = [&self.channels, &self.shard_channels, &self.patterns];
        by_kind.into_iter().flat_map(HashMap::values).flat_map(HashMap::values)
    }
}

impl PatternIndex {
    pub(super) fn insert(&mut self, pattern: &Bytes) {
        self.0.insert(literal_start(pattern), pattern.clone());
    }

    pub(super) fn remove(&mut self, pattern: &Bytes) {
        self.0.remove(literal_start(pattern), pattern.clone());
    }

    /// Returns the patterns that may match a channel.
    pub(super) fn candidates(&self, channel: &[u8]) -> impl Iterator<Item = &Bytes> {
        self.0.prefixes_of(channel).flat_map(|prefix| self.0.listeners_of(prefix))
    }
}

/// Returns bytes with which every match of a pattern starts.
pub(in crate::node) fn literal_start(pattern: &Bytes) -> Bytes {
    let first_special = pattern.iter().position(|byte| b"*?[\\".contains(byte));
    pattern.slice(..first_special.unwrap_or(pattern.len()))
}

#[cfg(test)]
mod tests {
    use kvstore_types::glob;

    use super::*;

    #[test]
    fn every_matching_pattern_is_a_candidate() {
        let patterns = ["", "*", "a", "a*", "a?", "ab*c", "[ab]*", "a[^c]", "\\a*", "a\\*"];

        let mut index = PatternIndex::default();
        for pattern in patterns {
            index.insert(&Bytes::copy_from_slice(pattern.as_bytes()));
        }

        for channel in ["", "a", "ab", "abc", "a*", "b"].map(str::as_bytes) {
            for pattern in patterns.map(str::as_bytes) {
                let found = index.candidates(channel).filter(|found| *found == pattern).count();
                assert!(found == 1 || !glob::matches(pattern, channel), "{pattern:?} {channel:?}");
            }
        }
    }

    #[test]
    fn patterns_with_another_start_are_not_matched() {
        let pattern = |number| Bytes::from(format!("__keyspace@0__:user:{number}:*"));
        let mut index = PatternIndex::default();
        for number in 0..1_000 {
            index.insert(&pattern(number));
        }

        let channel = b"__keyspace@0__:user:7:name";
        assert_eq!(Vec::from_iter(index.candidates(channel)), [&pattern(7)]);

        index.remove(&pattern(7));
        assert_eq!(index.candidates(channel).count(), 0);
    }
}
