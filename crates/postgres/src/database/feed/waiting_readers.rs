//! Counts the readers that are waiting for changes, and the key prefixes whose values they want.
//! `tail.rs` polls the change log only while there are such readers.

use std::{collections::HashMap, time::Duration};

use kvstore_types::{FeedQuery, Projection};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::database::limits::{FEED_LINGER_MS, FEED_VALUE_PREFIXES_MAX};

#[derive(Default)]
pub(super) struct WaitingReaders {
    groups: Mutex<HashMap<Interest, ReaderGroup>>,
}

/// What a reader needs to know about a change.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Interest {
    HeadersOnly,
    ValuesWithPrefix(Box<str>),
}

/// The readers that have the same interest.
#[derive(Default)]
struct ReaderGroup {
    count: usize,
    last_left_at: Option<Instant>,
}

impl ReaderGroup {
    /// A watcher stops waiting while it sends a page, so polling continues for a short time after
    /// the last reader has left.
    fn needs_polling(&self) -> bool {
        let linger = Duration::from_millis(FEED_LINGER_MS);
        self.count > 0 || self.last_left_at.is_some_and(|at| at.elapsed() < linger)
    }
}

impl WaitingReaders {
    /// Registers a reader until the guard is dropped. Calls `on_first` if there is no other reader.
    pub(super) fn register(
        &self,
        query: &FeedQuery,
        on_first: impl FnOnce(),
    ) -> WaitingReaderGuard<'_> {
        // PostgreSQL rejects strings with a NUL character, and no key has one.
        let interest = if query.projection == Projection::Full && !query.prefix.contains('\0') {
            Interest::ValuesWithPrefix(query.prefix.clone())
        } else {
            Interest::HeadersOnly
        };

        let mut groups = self.groups.lock();
        if groups.is_empty() {
            on_first();
        }

        groups.entry(interest.clone()).or_default().count += 1;
        WaitingReaderGuard { readers: self, interest }
    }

    /// Forgets the readers that have left, and returns whether any remain.
    pub(super) fn needs_polling(&self) -> bool {
        let mut groups = self.groups.lock();
        groups.retain(|_, group| group.needs_polling());
        !groups.is_empty()
    }

    /// Returns the prefixes of the keys whose values the readers want. Too many prefixes are
    /// replaced by the empty prefix, which matches every key.
    pub(super) fn value_prefixes(&self) -> Vec<Box<str>> {
        let groups = self.groups.lock();
        if groups.len() > FEED_VALUE_PREFIXES_MAX {
            return vec!["".into()];
        }

        let prefixes = groups.keys().filter_map(|interest| match interest {
            Interest::ValuesWithPrefix(prefix) => Some(prefix.clone()),
            Interest::HeadersOnly => None,
        });
        prefixes.collect()
    }
}

/// Counts as a waiting reader until it is dropped.
pub(super) struct WaitingReaderGuard<'a> {
    readers: &'a WaitingReaders,
    interest: Interest,
}

impl Drop for WaitingReaderGuard<'_> {
    fn drop(&mut self) {
        if let Some(group) = self.readers.groups.lock().get_mut(&self.interest) {
            group.count -= 1;
            group.last_left_at = Some(Instant::now());
        }
    }
}
