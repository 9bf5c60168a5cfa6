//! Finds the subscriptions that receive a message, by channel name or by pattern.
//!
//! `PUBLISH` counts the receivers, and fails if matching the patterns takes too long. The delivery
//! of a message must not fail, so it disconnects the subscribers of a slow pattern instead.

use std::{collections::HashMap, sync::Arc, time::Instant};

use bytes::Bytes;
use kvstore_net::DropReason;
use kvstore_service::Channel;
use kvstore_structures::Audience;
use kvstore_types::Key;
use parking_lot::MutexGuard;

use super::{
    Channels,
    registry::SubscriptionRegistry,
    subscription::{CountedReceivers, Subscription},
};
use crate::{
    data::{deadline::Deadline, glob::Glob},
    error::CommandError,
    limits::DELIVERY_MATCH_TIME_MAX,
    node::subscriber_counts::{SubscriberCounts, SubscriptionKind},
};

/// If matching the patterns against a channel name may take more steps than this, the matching runs
/// without the registry lock and outside the async workers.
const INLINE_MATCH_STEPS_MAX: usize = 4 << 20;

impl Channels {
    /// Counts the subscriptions that will receive a message if its transaction commits.
    pub(crate) fn count_receivers(
        &self,
        name: &[u8],
        channel: &Channel,
        audience: Audience,
        counted: &mut CountedReceivers,
        deadline: &Deadline,
    ) -> Result<usize, CommandError> {
        let mut count = 0;
        let key = channel.permission_key();
        for subscription in self.receivers_for_publish(name, audience, key, deadline)? {
            // Acquire the tracker token before checking whether the tracker is closed. Then either
            // an unsubscribing connection waits for this token, or this check sees that the
            // connection is unsubscribing.
            let token = subscription.publishers.token();
            if !subscription.publishers.is_closed() {
                counted.0.insert(subscription.id, token);
                count += 1;
            }
        }

        if let Some(cluster) = &self.cluster {
            count += count_remote_receivers(cluster, name, audience, deadline)?;
        }
        Ok(count)
    }

    fn receivers_for_publish(
        &self,
        name: &[u8],
        audience: Audience,
        key: &Key,
        deadline: &Deadline,
    ) -> Result<Vec<Arc<Subscription>>, CommandError> {
        let mut registry = self.registry.lock();
        let patterns = if is_quick_to_match(registry.pattern_index.candidates(name), name) {
            matching_patterns(registry.pattern_index.candidates(name), name, Some(deadline))?
        } else {
            match_without_lock(&mut registry, name, |patterns| {
                matching_patterns(patterns.iter(), name, Some(deadline))
            })?
        };
        Ok(permitted_receivers(&registry, name, &patterns, audience, key))
    }

    /// Returns the subscriptions that match a channel and whose tokens may read `key`.
    pub(crate) fn receivers_for_delivery(
        &self,
        name: &[u8],
        audience: Audience,
        key: &Key,
    ) -> Vec<Arc<Subscription>> {
        let mut registry = self.registry.lock();
        let patterns = if is_quick_to_match(registry.pattern_index.candidates(name), name) {
            // This cannot fail, because there is no deadline and `PSUBSCRIBE` checks each pattern.
            matching_patterns(registry.pattern_index.candidates(name), name, None)
                .unwrap_or_default()
        } else {
            match_without_lock(&mut registry, name, |mut patterns| {
                patterns.retain(|pattern| self.matches_in_time(pattern, name));
                patterns
            })
        };
        permitted_receivers(&registry, name, &patterns, audience, key)
    }

    /// Matches a pattern during the delivery. If that takes so long that it holds up all other
    /// subscribers, the subscribers of the pattern are disconnected.
    fn matches_in_time(&self, pattern: &Bytes, name: &[u8]) -> bool {
        let deadline = Deadline::at(Instant::now() + DELIVERY_MATCH_TIME_MAX);
        let result =
            Glob::new(pattern).and_then(|glob| glob.matches_with_deadline(name, &deadline));
        if result.is_err()
            && let Some(subscriptions) = self.registry.lock().patterns.get(pattern)
        {
            for subscription in subscriptions.values() {
                subscription.mailbox.fail(DropReason::SlowPattern);
            }
        }

        result.unwrap_or(false)
    }
}

/// Counts the subscriptions of the other cluster nodes that match a channel.
fn count_remote_receivers(
    cluster: &SubscriberCounts,
    name: &[u8],
    audience: Audience,
    deadline: &Deadline,
) -> Result<usize, CommandError> {
    use SubscriptionKind::{Channel, Pattern, ShardChannel};
    if audience == Audience::Sharded {
        return Ok(cluster.remote_count(ShardChannel, name));
    }
    let by_name = cluster.remote_count(Channel, name);

    let patterns = cluster.remote_names(Pattern);
    let matching = if is_quick_to_match(patterns.iter(), name) {
        matching_patterns(patterns.iter(), name, Some(deadline))?
    } else {
        tokio::task::block_in_place(|| matching_patterns(patterns.iter(), name, Some(deadline)))?
    };
    let by_pattern: usize =
        matching.iter().map(|pattern| cluster.remote_count(Pattern, pattern)).sum();

    Ok(by_name + by_pattern)
}

fn is_quick_to_match<'a>(patterns: impl Iterator<Item = &'a Bytes>, name: &[u8]) -> bool {
    patterns.map(Bytes::len).sum::<usize>().saturating_mul(name.len()) <= INLINE_MATCH_STEPS_MAX
}

fn matching_patterns<'a>(
    patterns: impl Iterator<Item = &'a Bytes>,
    name: &[u8],
    deadline: Option<&Deadline>,
) -> Result<Vec<Bytes>, CommandError> {
    let mut found = Vec::new();
    for pattern in patterns {
        let glob = Glob::new(pattern)?;
        let is_match = match deadline {
            Some(deadline) => glob.matches_with_deadline(name, deadline)?,
            None => glob.matches(name),
        };
        if is_match {
            found.push(pattern.clone());
        }
    }
    Ok(found)
}

/// Runs slow matching on a copy of the patterns, without the lock and outside the async workers.
fn match_without_lock<T>(
    registry: &mut MutexGuard<'_, SubscriptionRegistry>,
    name: &[u8],
    matching: impl FnOnce(Vec<Bytes>) -> T,
) -> T {
    let patterns = registry.pattern_index.candidates(name).cloned().collect();
    MutexGuard::unlocked(registry, || tokio::task::block_in_place(|| matching(patterns)))
}

/// Returns the subscriptions to `name` and to `patterns` whose tokens may read `key`.
fn permitted_receivers(
    registry: &SubscriptionRegistry,
    name: &[u8],
    patterns: &[Bytes],
    audience: Audience,
    key: &Key,
) -> Vec<Arc<Subscription>> {
    let by_name = [registry.channels.get(name), registry.shard_channels.get(name)];
    let by_pattern = patterns.iter().filter_map(|pattern| registry.patterns.get(pattern));
    let all = by_name.into_iter().flatten().chain(by_pattern).flat_map(HashMap::values);
    let addressed = all.filter(|subscription| subscription.route.kind.is_in(audience));
    addressed.filter(|subscription| subscription.caller.may_read(key)).cloned().collect()
}
