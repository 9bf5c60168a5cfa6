//! Indexes a node's subscriptions by their kind and name.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;

use super::subscription::Subscription;
use crate::node::subscriber_counts::SubscriptionKind;

#[derive(Default)]
pub(super) struct SubscriptionRegistry {
    pub(super) channels: Subscribers,
    pub(super) shard_channels: Subscribers,
    pub(super) patterns: Subscribers,
    /// Whether the task that delivers messages is running.
    pub(super) is_delivering: bool,
}

/// Subscriptions, keyed by channel or pattern and then by subscription ID.
pub(super) type Subscribers = HashMap<Bytes, HashMap<u64, Arc<Subscription>>>;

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
