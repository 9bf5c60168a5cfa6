//! The most recent commits of the change log, which a node keeps in memory for its waiting readers.
//! `tail.rs` adds one [`Segment`] for each poll of the log.

use std::{collections::VecDeque, sync::Arc};

use kvstore_types::{ChangeEvent, Key};

use super::segment::{CommitId, LoggedChange, Segment};
use crate::database::limits::{FEED_RECENT_BYTES_MAX, FEED_RECENT_SEGMENTS_MAX};

#[derive(Default)]
pub(super) struct RecentCommits {
    /// Consecutive segments, oldest first.
    segments: VecDeque<Arc<RecentSegment>>,
    /// Set at shutdown, after which readers must not wait for further commits.
    pub(super) is_stopped: bool,
}

impl RecentCommits {
    /// Returns the segments that a reader needs who has read the commits up to `position`. Returns
    /// `None` if the commits in memory start later.
    pub(super) fn segments_after(&self, position: u64) -> Option<Vec<Arc<RecentSegment>>> {
        // The reader continues in the last segment that starts at or before its position.
        let started_count =
            self.segments.partition_point(|recent| recent.segment.start.position <= position);
        let first_needed = started_count.checked_sub(1)?;
        Some(self.segments.range(first_needed..).cloned().collect())
    }

    pub(super) fn push(&mut self, segment: RecentSegment) {
        self.segments.push_back(Arc::new(segment));
        self.evict_oldest();
    }

    /// Forgets all commits, and tells readers that the commits in memory now start after `end`.
    pub(super) fn restart_after(&mut self, end: CommitId) {
        self.clear();
        self.push(RecentSegment::new(Segment { start: end, commits: Vec::new() }));
    }

    pub(super) fn clear(&mut self) {
        self.segments.clear();
    }

    /// Removes the oldest segments until the limits are met, but always keeps the newest one.
    fn evict_oldest(&mut self) {
        let mut bytes: u64 = self.segments.iter().map(|recent| recent.bytes).sum();
        while self.segments.len() > 1
            && (bytes > FEED_RECENT_BYTES_MAX || self.segments.len() > FEED_RECENT_SEGMENTS_MAX)
        {
            let Some(oldest) = self.segments.pop_front() else { break };
            bytes -= oldest.bytes;
        }
    }
}

/// The commits that one poll found, with all their changes. Values are omitted if no reader wants
/// them or if their total size is too large.
pub(super) struct RecentSegment {
    pub(super) segment: Segment,
    sorted_keys: Vec<Key>,
    bytes: u64,
}

impl RecentSegment {
    pub(super) fn new(segment: Segment) -> Self {
        let changes = segment.commits.iter().flat_map(|commit| &commit.changes);
        let bytes = changes.clone().map(bytes_in_memory).sum();

        let mut sorted_keys: Vec<_> = changes.map(|change| change.event.key().clone()).collect();
        sorted_keys.sort_unstable();

        Self { segment, sorted_keys, bytes }
    }

    pub(super) fn has_prefix(&self, prefix: &str) -> bool {
        let first = self.sorted_keys.partition_point(|key| key.as_str() < prefix);
        self.sorted_keys.get(first).is_some_and(|key| key.as_str().starts_with(prefix))
    }
}

fn bytes_in_memory(change: &LoggedChange) -> u64 {
    let value_bytes = match &change.event {
        ChangeEvent::Put(entry) => entry.value.as_ref().map_or(0, |value| value.len()),
        ChangeEvent::Deleted { .. } | ChangeEvent::Expired { .. } => 0,
    };
    (size_of::<LoggedChange>() + change.event.key().as_bytes().len() + value_bytes) as u64
}
