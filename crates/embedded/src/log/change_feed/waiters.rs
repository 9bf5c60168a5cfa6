//! `FeedWaiters`: listeners that have read everything, found by the keys that they wait for. Nobody
//! is woken for a change that is for others.
//!
//! They are woken at a limited rate: however many there are, writes keep the processor. Those who
//! wait longer get more changes at once.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use foldhash::HashMap;
use kvstore_types::FeedCursor;
use tokio::sync::oneshot;

/// The time between the turns of two listeners.
const WAKEUP_INTERVAL: Duration = Duration::from_micros(500);
/// So many records are named to a listener at once.
const MATCHES_MAX: usize = 64;

/// There is something for a listener.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wakeup {
    /// Up to here there was nothing.
    pub(crate) after: FeedCursor,
    /// When it is its turn to read.
    pub(crate) read_at: Instant,
}

/// Where there is something for a listener that was woken: it need not look through what is for others.
#[derive(Debug, Clone, Default)]
pub struct MatchingRecords {
    /// Each before a record with keys that it waits for.
    cursors: Vec<FeedCursor>,
    /// Up to here there is nothing else.
    end: FeedCursor,
}

impl MatchingRecords {
    /// The place before the next record for the listener, where others lie between.
    pub(super) fn skip(&self, from: &FeedCursor) -> Option<FeedCursor> {
        if from.changes > 0 || from.record >= self.end.record {
            return None;
        }
        let next = self.cursors.partition_point(|cursor| cursor.record < from.record);
        let next = self.cursors.get(next).unwrap_or(&self.end);
        (next.record > from.record).then_some(*next)
    }
}

/// Those who wait for keys that begin alike.
#[derive(Default)]
struct PrefixWatchers {
    asleep: BTreeMap<u64, oneshot::Sender<Wakeup>>,
    /// Those who were woken and have not read yet, each with the record after which it was. Who waited first was woken first.
    woken: BTreeMap<u64, u64>,
    /// Each before a record with such keys, from the first that one of those was woken for.
    cursors: VecDeque<FeedCursor>,
}

#[derive(Default)]
pub(super) struct FeedWaiters {
    /// By the length of their prefix, then by the prefix.
    by_length: BTreeMap<usize, HashMap<Box<str>, PrefixWatchers>>,
    last_id: u64,
    next_read_at: Option<Instant>,
    /// So many, of all prefixes, were woken and have not read yet.
    woken: u32,
    closed: bool,
}

impl FeedWaiters {
    pub(super) fn is_empty(&self) -> bool {
        self.by_length.is_empty()
    }

    /// Lets somebody wait for keys that begin with `prefix`, under a number. Once closed, nobody has to wait.
    pub(super) fn add(&mut self, prefix: &str) -> (u64, oneshot::Receiver<Wakeup>) {
        let (wake, woken) = oneshot::channel();
        self.last_id += 1;
        if !self.closed {
            self.by_length
                .entry(prefix.len())
                .or_default()
                .entry(prefix.into())
                .or_default()
                .asleep
                .insert(self.last_id, wake);
        }
        (self.last_id, woken)
    }

    /// What there is for somebody who was woken, up to the end. `None` once all were let go.
    pub(super) fn matches(
        &self,
        prefix: &str,
        id: u64,
        end: FeedCursor,
    ) -> Option<MatchingRecords> {
        let watchers = self.by_length.get(&prefix.len())?.get(prefix)?;
        let after = watchers.woken.get(&id)?;
        let first = watchers.cursors.partition_point(|cursor| cursor.record < *after);
        let mut cursors: Vec<_> =
            watchers.cursors.range(first..).take(MATCHES_MAX + 1).copied().collect();
        let end = if cursors.len() > MATCHES_MAX { cursors.pop().unwrap_or(end) } else { end };
        Some(MatchingRecords { cursors, end })
    }

    /// Forgets somebody who waited, woken or not.
    pub(super) fn remove(&mut self, prefix: &str, id: u64) {
        let Some(prefixes) = self.by_length.get_mut(&prefix.len()) else { return };
        let Some(PrefixWatchers { asleep, woken, cursors }) = prefixes.get_mut(prefix) else {
            return;
        };
        if asleep.remove(&id).is_none() && woken.remove(&id).is_some() {
            self.woken = self.woken.saturating_sub(1);
        }
        let obsolete = woken.first_key_value().map_or(cursors.len(), |(_, after)| {
            cursors.partition_point(|cursor| cursor.record < *after)
        });
        cursors.drain(..obsolete);
        if woken.is_empty() && asleep.is_empty() {
            prefixes.remove(prefix);
        }
        if prefixes.is_empty() {
            self.by_length.remove(&prefix.len());
        }
    }

    /// Wakes those who wait for one of the keys of the record after this place.
    pub(super) fn wake<'a>(&mut self, keys: impl Iterator<Item = &'a str>, after: FeedCursor) {
        if self.is_empty() {
            return;
        }
        let now = Instant::now();
        for key in keys {
            let lengths = self.by_length.range_mut(..=key.len());
            let matches =
                lengths.filter_map(|(length, prefixes)| prefixes.get_mut(key.get(..*length)?));
            for PrefixWatchers { asleep, woken, cursors } in matches {
                if cursors.back().is_none_or(|last| last.record < after.record) {
                    cursors.push_back(after);
                }
                while let Some((id, wake)) = asleep.pop_first() {
                    // Those who left before their turn delay nobody.
                    self.woken += 1;
                    let read_at = self
                        .next_read_at
                        .map_or(now, |next| next.clamp(now, now + WAKEUP_INTERVAL * self.woken));
                    self.next_read_at = Some(read_at + WAKEUP_INTERVAL);
                    woken.insert(id, after.record);
                    // One that is leaving needs nothing.
                    let _ = wake.send(Wakeup { after, read_at });
                }
            }
        }
    }

    /// Wakes all listeners at this place, and forgets which records are for them: each has to read on by itself.
    pub(super) fn interrupt(&mut self, after: FeedCursor) {
        let read_at = Instant::now();
        let prefixes =
            std::mem::take(&mut self.by_length).into_values().flat_map(HashMap::into_values);
        for wake in prefixes.flat_map(|watchers| watchers.asleep.into_values()) {
            // One that is leaving needs nothing.
            let _ = wake.send(Wakeup { after, read_at });
        }
        self.woken = 0;
    }

    /// Lets all go, now and from now on.
    pub(super) fn close(&mut self) {
        self.by_length.clear();
        self.closed = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        // A prefix ends between two characters, also where its length falls into one.
        assert_eq!(woken(&mut waiters, &["äb", "ö"]), ["ä"]);
        assert_eq!(read_times.len(), 5, "one after the other");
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
        assert!(matches.skip(&FeedCursor { changes: 1, ..cursor(6) }).is_none(), "within a record");
        waiters.close();
        assert!(waiters.matches("a", second, cursor(7)).is_none(), "it looks for itself");
    }

    /// Of several who wait for the same, there is always one that was woken and has not read.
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
