//! `Waiters`: listeners that have read everything, found by the keys that they wait for. Nobody is woken for a change that is for others.
//!
//! They are woken at a limited rate: however many there are, writes keep the processor. Those who wait longer get more changes at once.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use foldhash::HashMap;
use kvstore_types::FeedCursor;
use tokio::sync::oneshot;

/// The time between the turns of two listeners.
const INTERVAL: Duration = Duration::from_micros(500);
/// So many records are named to a listener at once.
const PLACES_MAX: usize = 64;

/// There is something for a listener.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Woken {
    /// Up to here there was nothing.
    pub(crate) after: FeedCursor,
    /// When it is its turn to read.
    pub(crate) turn: Instant,
}

/// Where there is something for a listener that was woken: it need not look through what is for others.
#[derive(Debug, Clone, Default)]
pub struct Found {
    /// Each before a record with keys that it waits for.
    places: Vec<FeedCursor>,
    /// Up to here there is nothing else.
    end: FeedCursor,
}

impl Found {
    /// The place before the next record for the listener, where others lie between.
    pub(super) fn skip(&self, from: &FeedCursor) -> Option<FeedCursor> {
        if from.changes > 0 || from.record >= self.end.record {
            return None;
        }
        let next = self.places.partition_point(|place| place.record < from.record);
        let next = self.places.get(next).unwrap_or(&self.end);
        (next.record > from.record).then_some(*next)
    }
}

/// Those who wait for keys that begin alike.
#[derive(Default)]
struct OfPrefix {
    asleep: BTreeMap<u64, oneshot::Sender<Woken>>,
    /// Those who were woken and have not read yet, each with the record after which it was. Who waited first was woken first.
    woken: BTreeMap<u64, u64>,
    /// Each before a record with such keys, from the first that one of those was woken for.
    places: VecDeque<FeedCursor>,
}

#[derive(Default)]
pub(super) struct Waiters {
    /// By the length of their prefix, then by the prefix.
    by_length: BTreeMap<usize, HashMap<Box<str>, OfPrefix>>,
    numbered: u64,
    next_turn: Option<Instant>,
    /// So many, of all prefixes, were woken and have not read yet.
    woken: u32,
    closed: bool,
}

impl Waiters {
    pub(super) fn are_none(&self) -> bool {
        self.by_length.is_empty()
    }

    /// Lets somebody wait for keys that begin with `prefix`, under a number. Once closed, nobody has to wait.
    pub(super) fn add(&mut self, prefix: &str) -> (u64, oneshot::Receiver<Woken>) {
        let (wake, woken) = oneshot::channel();
        self.numbered += 1;
        if !self.closed {
            self.by_length
                .entry(prefix.len())
                .or_default()
                .entry(prefix.into())
                .or_default()
                .asleep
                .insert(self.numbered, wake);
        }
        (self.numbered, woken)
    }

    /// What there is for somebody who was woken, up to the end. `None` once all were let go.
    pub(super) fn found(&self, prefix: &str, number: u64, end: FeedCursor) -> Option<Found> {
        let listeners = self.by_length.get(&prefix.len())?.get(prefix)?;
        let after = listeners.woken.get(&number)?;
        let first = listeners.places.partition_point(|place| place.record < *after);
        let mut places: Vec<_> =
            listeners.places.range(first..).take(PLACES_MAX + 1).copied().collect();
        let end = if places.len() > PLACES_MAX { places.pop().unwrap_or(end) } else { end };
        Some(Found { places, end })
    }

    /// Forgets somebody who waited, woken or not.
    pub(super) fn remove(&mut self, prefix: &str, number: u64) {
        let Some(prefixes) = self.by_length.get_mut(&prefix.len()) else { return };
        let Some(OfPrefix { asleep, woken, places }) = prefixes.get_mut(prefix) else { return };
        if asleep.remove(&number).is_none() && woken.remove(&number).is_some() {
            self.woken = self.woken.saturating_sub(1);
        }
        let needless = woken.first_key_value().map_or(places.len(), |(_, after)| {
            places.partition_point(|place| place.record < *after)
        });
        places.drain(..needless);
        if woken.is_empty() && asleep.is_empty() {
            prefixes.remove(prefix);
        }
        if prefixes.is_empty() {
            self.by_length.remove(&prefix.len());
        }
    }

    /// Wakes those who wait for one of the keys of the record after this place.
    pub(super) fn wake<'a>(&mut self, keys: impl Iterator<Item = &'a str>, after: FeedCursor) {
        if self.are_none() {
            return;
        }
        let now = Instant::now();
        for key in keys {
            let lengths = self.by_length.range_mut(..=key.len());
            let found =
                lengths.filter_map(|(length, prefixes)| prefixes.get_mut(key.get(..*length)?));
            for OfPrefix { asleep, woken, places } in found {
                if places.back().is_none_or(|last| last.record < after.record) {
                    places.push_back(after);
                }
                while let Some((number, wake)) = asleep.pop_first() {
                    // Those who left before their turn delay nobody.
                    self.woken += 1;
                    let turn = self
                        .next_turn
                        .map_or(now, |next| next.clamp(now, now + INTERVAL * self.woken));
                    self.next_turn = Some(turn + INTERVAL);
                    woken.insert(number, after.record);
                    // One that is leaving needs nothing.
                    let _ = wake.send(Woken { after, turn });
                }
            }
        }
    }

    /// Wakes all listeners at this place, and forgets which records are for them: each has to read on by itself.
    pub(super) fn interrupt(&mut self, after: FeedCursor) {
        let turn = Instant::now();
        let prefixes =
            std::mem::take(&mut self.by_length).into_values().flat_map(HashMap::into_values);
        for wake in prefixes.flat_map(|listeners| listeners.asleep.into_values()) {
            // One that is leaving needs nothing.
            let _ = wake.send(Woken { after, turn });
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
    fn those_are_woken_whose_prefix_a_key_has() {
        let mut waiters = Waiters::default();
        let mut waiting: Vec<_> = ["", "a", "ab", "ab", "b", "ä", "abc"]
            .into_iter()
            .map(|prefix| (prefix, waiters.add(prefix)))
            .collect();
        let mut turns = std::collections::BTreeSet::new();
        let mut woken = |waiters: &mut Waiters, keys: &[&str]| {
            waiters.wake(keys.iter().copied(), FeedCursor::default());
            let mut prefixes = Vec::new();
            waiting.retain_mut(|(prefix, (number, woken))| match woken.try_recv() {
                Ok(woken) => {
                    turns.insert(woken.turn);
                    waiters.remove(prefix, *number);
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
        assert_eq!(turns.len(), 5, "one after the other");
        let (number, _) = waiters.add("gone");
        waiters.remove("gone", number);
        assert_eq!(waiters.by_length.keys().copied().collect::<Vec<_>>(), [1, 3]);
        waiters.close();
        assert!(waiters.add("late").1.try_recv().is_err() && waiters.by_length.is_empty());
    }

    fn place(record: u64) -> FeedCursor {
        FeedCursor { record, ..FeedCursor::default() }
    }

    #[test]
    fn who_was_woken_finds_what_came_until_its_turn() {
        let mut waiters = Waiters::default();
        let (first, _first) = waiters.add("a");
        for (before, key) in [(0, "b"), (1, "ab"), (2, "b"), (3, "ac"), (4, "b")] {
            waiters.wake([key, key].into_iter(), place(before));
        }
        let (second, _second) = waiters.add("a");
        waiters.wake(std::iter::once("a"), place(5));
        let read = |found: Found| {
            (0..8).map(|from| found.skip(&place(from)).map(|next| next.record)).collect::<Vec<_>>()
        };
        let found = waiters.found("a", first, place(7)).expect("woken");
        assert_eq!(read(found), [Some(1), None, Some(3), None, Some(5), None, Some(7), None]);
        waiters.remove("a", first);
        let found = waiters.found("a", second, place(7)).expect("woken");
        assert_eq!(found.places, [place(5)]);
        assert!(found.skip(&FeedCursor { changes: 1, ..place(6) }).is_none(), "within a record");
        waiters.close();
        assert!(waiters.found("a", second, place(7)).is_none(), "it looks for itself");
    }

    /// Of several who wait for the same, there is always one that was woken and has not read.
    #[test]
    fn nothing_is_kept_that_all_have_read() {
        let mut waiters = Waiters::default();
        let mut waiting = VecDeque::from([waiters.add("")]);
        for record in 0..10_000 {
            waiting.push_back(waiters.add(""));
            waiters.wake(std::iter::once("k"), place(record));
            let (number, _) = waiting.pop_front().expect("somebody");
            assert_eq!(
                waiters.found("", number, place(record + 1)).expect("woken").places.len(),
                if record == 0 { 1 } else { 2 }
            );
            waiters.remove("", number);
        }
        let (number, _waits) = waiting.pop_front().expect("somebody");
        for record in 10_000..10_100 {
            waiters.wake(std::iter::once("k"), place(record));
        }
        let found = waiters.found("", number, place(10_100)).expect("woken");
        assert_eq!((found.places.len(), found.end.record), (PLACES_MAX, 9_999 + PLACES_MAX as u64));
    }

    #[test]
    fn each_has_a_turn_of_its_own_and_those_who_left_delay_nobody() {
        let mut waiters = Waiters::default();
        let mut waiting: Vec<_> = (0..5_000).map(|_| waiters.add("")).collect();
        waiters.wake(std::iter::once("k"), FeedCursor::default());
        let turns: std::collections::BTreeSet<_> =
            waiting.iter_mut().map(|(_, woken)| woken.try_recv().expect("woken").turn).collect();
        assert_eq!(turns.len(), 5_000);
        waiting.into_iter().for_each(|(number, _)| waiters.remove("", number));
        let (_, mut woken) = waiters.add("");
        waiters.wake(std::iter::once("k"), FeedCursor::default());
        assert!(woken.try_recv().expect("woken").turn <= Instant::now() + INTERVAL);
    }
}
