//! Tracks the watchers that have read everything, indexed by key prefix, so that a change wakes
//! only the watchers that it matches.
//!
//! Wakeups are rate limited, so that a large number of watchers cannot starve writes of CPU time. A
//! watcher that waits longer receives more changes at once.
//!
//! A watcher goes through these steps:
//!
//! 1. `add` registers the watcher as *asleep*.
//! 2. `wake` finds a matching key, marks the watcher as *woken*, and sends it a time slot.
//! 3. While the watcher waits for its slot, `wake` notes each further record that matches.
//! 4. `matches` returns those records, so that the watcher's read can skip all others.
//! 5. `remove` unregisters the watcher, which registers again once it has read everything.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use foldhash::HashMap;
use kvstore_types::FeedCursor;
use tokio::sync::oneshot;

use super::{
    matching_records::MatchingRecords,
    prefix_watchers::{PrefixWatchers, WatcherWakeup},
};

/// The minimum interval between the scheduled reads of two watchers.
const WAKEUP_INTERVAL: Duration = Duration::from_micros(500);

#[derive(Default)]
pub(super) struct FeedWaiters {
    /// Indexed by prefix length and then by prefix, so that finding the watchers of a key takes one
    /// lookup for each length that is in use.
    by_length: BTreeMap<usize, HashMap<Box<str>, PrefixWatchers>>,
    last_id: u64,
    slots: TimeSlots,
    closed: bool,
}

impl FeedWaiters {
    pub(super) fn is_empty(&self) -> bool {
        self.by_length.is_empty()
    }

    /// Registers a watcher for `prefix` and returns its ID and wakeup channel. After `close`, the
    /// returned channel is already closed.
    pub(super) fn add(&mut self, prefix: &str) -> (u64, oneshot::Receiver<WatcherWakeup>) {
        let (sender, receiver) = oneshot::channel();
        self.last_id += 1;
        if !self.closed {
            let prefixes = self.by_length.entry(prefix.len()).or_default();
            let watchers = prefixes.entry(prefix.into()).or_default();
            watchers.add(self.last_id, sender);
        }
        (self.last_id, receiver)
    }

    /// Returns the matching records up to `end` for a woken watcher, or `None` if all watchers have
    /// been released.
    pub(super) fn matches(
        &self,
        prefix: &str,
        id: u64,
        end: FeedCursor,
    ) -> Option<MatchingRecords> {
        let watchers = self.by_length.get(&prefix.len())?.get(prefix)?;
        watchers.matches(id, end)
    }

    /// Unregisters a watcher, whether or not it was woken.
    pub(super) fn remove(&mut self, prefix: &str, id: u64) {
        let Some(prefixes) = self.by_length.get_mut(&prefix.len()) else { return };
        let Some(watchers) = prefixes.get_mut(prefix) else { return };

        if watchers.is_woken(id) {
            self.slots.release();
        }
        watchers.remove(id);

        if watchers.is_empty() {
            prefixes.remove(prefix);
        }
        if prefixes.is_empty() {
            self.by_length.remove(&prefix.len());
        }
    }

    /// Wakes the watchers that match any of `keys`, which belong to the record that follows
    /// `after`.
    pub(super) fn wake<'a>(&mut self, keys: impl Iterator<Item = &'a str>, after: FeedCursor) {
        if self.is_empty() {
            return;
        }

        let now = Instant::now();
        for key in keys {
            for (&length, prefixes) in self.by_length.range_mut(..=key.len()) {
                // The length may fall inside a multibyte character of the key.
                let Some(prefix) = key.get(..length) else { continue };
                let Some(watchers) = prefixes.get_mut(prefix) else { continue };

                watchers.add_match(after);
                watchers.wake(after, || self.slots.take(now));
            }
        }
    }

    /// Wakes all watchers and discards their matches, so that each one must read the log itself.
    /// The watchers that were asleep resume from the cursor `after`.
    pub(super) fn interrupt(&mut self, after: FeedCursor) {
        let wakeup = WatcherWakeup { after, read_at: Instant::now() };
        for prefixes in std::mem::take(&mut self.by_length).into_values() {
            for watchers in prefixes.into_values() {
                watchers.interrupt(wakeup);
            }
        }
        self.slots.taken = 0;
    }

    /// Releases all current and future watchers.
    pub(super) fn close(&mut self) {
        self.by_length.clear();
        self.closed = true;
    }
}

/// Gives each woken watcher its own time to read, [`WAKEUP_INTERVAL`] after the previous one.
#[derive(Default)]
struct TimeSlots {
    next_free: Option<Instant>,
    /// The number of watchers that were woken but have not read yet.
    taken: u32,
}

impl TimeSlots {
    fn take(&mut self, now: Instant) -> Instant {
        self.taken += 1;

        // No watcher waits for the slots of watchers that have already left.
        let latest = now + WAKEUP_INTERVAL * self.taken;
        let slot = self.next_free.unwrap_or(now).clamp(now, latest);
        self.next_free = Some(slot + WAKEUP_INTERVAL);
        slot
    }

    const fn release(&mut self) {
        self.taken = self.taken.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::{super::prefix_watchers::MATCHES_MAX, *};

    #[test]
    fn wakes_only_watchers_whose_prefix_matches() {
        let mut waiters = FeedWaiters::default();
        let mut waiting: Vec<_> = ["", "a", "ab", "ab", "b", "ä", "abc"]
            .into_iter()
            .map(|prefix| (prefix, waiters.add(prefix)))
            .collect();
        let mut read_times = std::collections::BTreeSet::new();
        let mut woken = |waiters: &mut FeedWaiters, keys: &[&str]| {
            waiters.wake(keys.iter().copied(), FeedCursor::default());
            let mut prefixes = Vec::new();
            waiting.retain_mut(|(prefix, (id, woken))| match woken.try_recv() {
                Ok(woken) => {
                    read_times.insert(woken.read_at);
                    waiters.remove(prefix, *id);
                    prefixes.push(*prefix);
                    false
                }
                Err(_) => true,
            });
            prefixes
        };
        assert_eq!(woken(&mut waiters, &["ab"]), ["", "a", "ab", "ab"]);
        assert!(woken(&mut waiters, &["ab", "x"]).is_empty());
        // A prefix length may fall inside a multibyte character of the key.
        assert_eq!(woken(&mut waiters, &["äb", "ö"]), ["ä"]);
        assert_eq!(read_times.len(), 5, "each watcher should get its own time slot");
        let (id, _) = waiters.add("gone");
        waiters.remove("gone", id);
        assert_eq!(waiters.by_length.keys().copied().collect::<Vec<_>>(), [1, 3]);
        waiters.close();
        assert!(waiters.add("late").1.try_recv().is_err() && waiters.by_length.is_empty());
    }

    fn cursor(record: u64) -> FeedCursor {
        FeedCursor { record, ..FeedCursor::default() }
    }

    #[test]
    fn woken_watcher_sees_all_matches_until_it_reads() {
        let mut waiters = FeedWaiters::default();
        let (first, _first) = waiters.add("a");
        for (before, key) in [(0, "b"), (1, "ab"), (2, "b"), (3, "ac"), (4, "b")] {
            waiters.wake([key, key].into_iter(), cursor(before));
        }
        let (second, _second) = waiters.add("a");
        waiters.wake(std::iter::once("a"), cursor(5));
        let read = |matches: MatchingRecords| {
            (0..8)
                .map(|from| matches.skip(&cursor(from)).map(|next| next.record))
                .collect::<Vec<_>>()
        };
        let matches = waiters.matches("a", first, cursor(7)).expect("woken");
        assert_eq!(read(matches), [Some(1), None, Some(3), None, Some(5), None, Some(7), None]);
        waiters.remove("a", first);
        let matches = waiters.matches("a", second, cursor(7)).expect("woken");
        assert_eq!(matches.cursors, [cursor(5)]);
        assert!(
            matches.skip(&FeedCursor { changes: 1, ..cursor(6) }).is_none(),
            "a cursor within a record must not skip"
        );
        waiters.close();
        assert!(
            waiters.matches("a", second, cursor(7)).is_none(),
            "the watcher must scan the log itself after close"
        );
    }

    /// With several watchers on one prefix, there is always one that was woken but has not read
    /// yet.
    #[test]
    fn matches_are_dropped_once_all_watchers_have_read_them() {
        let mut waiters = FeedWaiters::default();
        let mut waiting = VecDeque::from([waiters.add("")]);
        for record in 0..10_000 {
            waiting.push_back(waiters.add(""));
            waiters.wake(std::iter::once("k"), cursor(record));
            let (id, _) = waiting.pop_front().expect("a watcher");
            assert_eq!(
                waiters.matches("", id, cursor(record + 1)).expect("woken").cursors.len(),
                if record == 0 { 1 } else { 2 }
            );
            waiters.remove("", id);
        }
        let (id, _receiver) = waiting.pop_front().expect("a watcher");
        for record in 10_000..10_100 {
            waiters.wake(std::iter::once("k"), cursor(record));
        }
        let matches = waiters.matches("", id, cursor(10_100)).expect("woken");
        assert_eq!(
            (matches.cursors.len(), matches.end.record),
            (MATCHES_MAX, 9_999 + MATCHES_MAX as u64)
        );
    }

    #[test]
    fn wakeups_are_staggered_and_departed_watchers_cause_no_delay() {
        let mut waiters = FeedWaiters::default();
        let mut waiting: Vec<_> = (0..5_000).map(|_| waiters.add("")).collect();
        waiters.wake(std::iter::once("k"), FeedCursor::default());
        let read_times: std::collections::BTreeSet<_> =
            waiting.iter_mut().map(|(_, woken)| woken.try_recv().expect("woken").read_at).collect();
        assert_eq!(read_times.len(), 5_000);
        waiting.into_iter().for_each(|(id, _)| waiters.remove("", id));
        let (_, mut woken) = waiters.add("");
        waiters.wake(std::iter::once("k"), FeedCursor::default());
        assert!(woken.try_recv().expect("woken").read_at <= Instant::now() + WAKEUP_INTERVAL);
    }
}
