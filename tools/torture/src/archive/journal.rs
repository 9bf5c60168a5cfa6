//! The journal for the archive test. It records every write of each writer since the store was
//! created, and checks that a restored store equals the state after some prefix of those writes.
//! This module performs no I/O.
//!
//! Each writer has its own keys and sends one request at a time. Every batch writes a new value to
//! the writer's first key, so that value identifies the last applied batch. A delete directly
//! follows a batch and removes one of that batch's other keys. As a result, no two prefixes produce
//! the same state, and a partially applied batch matches no prefix.

use std::collections::BTreeMap;

use bytes::Bytes;
use jiff::Timestamp;

use crate::value::value;

pub(super) const PREFIX: &str = "archived/";

/// A map from keys to values.
pub(super) type ValuesByKey = BTreeMap<String, Bytes>;

/// A batch of puts, or one delete.
#[derive(Debug, Clone)]
pub(super) struct JournaledWrite {
    /// The seed from which the values are generated.
    pub(super) id: u64,
    /// The changed keys, each with the length of its value, or `None` for a delete.
    pub(super) changes: Vec<(String, Option<usize>)>,
    pub(super) sent: Timestamp,
    /// The time of the acknowledgment, or `None` while the outcome is unknown.
    pub(super) acknowledged: Option<Timestamp>,
    /// The revision, which is known only for acknowledged batches.
    pub(super) revision: Option<u64>,
}

impl JournaledWrite {
    pub(super) fn values(&self) -> impl Iterator<Item = (&String, Option<Bytes>)> {
        self.changes
            .iter()
            .enumerate()
            .map(|(item, (key, length))| (key, length.map(|length| value(self.id, item, length))))
    }
}

/// Describes which writes a store must contain.
#[derive(Debug, Clone, Copy)]
pub(super) enum ExpectedWrites {
    /// The store must contain all writes acknowledged before this time, and may contain later ones.
    Until(Timestamp),
    /// The store must contain all writes acknowledged before this time, and none sent after it.
    At(Timestamp),
    /// The store was restored to revision `last`, whose write was sent at time `sent`. The store
    /// must contain every write acknowledged before `sent`, and no write with a revision above
    /// `last`. Revision `last` itself may be missing, because a commit group is restored either
    /// completely or not at all, and its group may also contain later revisions.
    Revision { last: u64, sent: Timestamp },
}

impl ExpectedWrites {
    pub(super) const ALL: Self = Self::Until(Timestamp::MAX);

    fn requires(self, write: &JournaledWrite) -> bool {
        let (Self::Until(time) | Self::At(time) | Self::Revision { sent: time, .. }) = self;
        write.acknowledged.is_some_and(|acknowledged| acknowledged < time)
    }

    fn forbids(self, write: &JournaledWrite) -> bool {
        match self {
            Self::Until(_) => false,
            Self::At(time) => write.sent > time,
            Self::Revision { last, .. } => write.revision.is_some_and(|revision| revision > last),
        }
    }
}

/// The writes of each writer, in the order in which they were sent.
#[derive(Debug, Clone, Default)]
pub(super) struct ArchiveJournal(pub(super) Vec<Vec<JournaledWrite>>);

impl ArchiveJournal {
    /// Returns how many writes of each writer the store contains, or a description of the
    /// violation.
    pub(super) fn compare(
        &self,
        contents: &ValuesByKey,
        expected: ExpectedWrites,
    ) -> Result<Vec<usize>, String> {
        let mut counts = Vec::new();
        for (writer, writes) in self.0.iter().enumerate() {
            let prefix = key_prefix(writer);
            let writer_contents = contents
                .iter()
                .filter(|(key, _)| key.starts_with(&prefix))
                .map(|(key, value)| (key, value.clone()))
                .collect();
            let count = matching_prefix_len(writes, &writer_contents).ok_or_else(|| {
                format!("the keys under {prefix} do not match any state that they have had")
            })?;
            let (present, missing) = writes.split_at(count);
            if let Some(write) = missing.iter().find(|write| expected.requires(write)) {
                return Err(format!("{expected:?}: the store is missing {write:?}"));
            }
            if let Some(write) = present.iter().find(|write| expected.forbids(write)) {
                return Err(format!("{expected:?}: the store must not contain {write:?}"));
            }
            counts.push(count);
        }
        let split = || self.0.iter().zip(&counts).map(|(writes, count)| writes.split_at(*count));
        let newest =
            split().flat_map(|(present, _)| present).filter_map(|write| write.revision).max();
        match (
            newest,
            split().flat_map(|(_, missing)| missing).filter_map(|write| write.revision).min(),
        ) {
            (Some(present), Some(missing)) if missing < present => Err(format!(
                "the store contains revision {present} but is missing revision {missing}"
            )),
            _ => Ok(counts),
        }
    }

    /// Returns the earliest acknowledgment time among the writes that are missing from a store.
    /// `counts` is the number of writes of each writer that the store contains.
    pub(super) fn first_missing_ack_time(&self, counts: &[usize]) -> Option<Timestamp> {
        self.0
            .iter()
            .zip(counts)
            .filter_map(|(writes, count)| writes.get(*count)?.acknowledged)
            .min()
    }

    /// Resets the journal to match a store that contains the first `counts[n]` writes of each
    /// writer `n`. Later writes are discarded, and the remaining writes count as acknowledged, so
    /// they must not be lost.
    pub(super) fn truncate_to(&mut self, counts: &[usize], now: Timestamp) {
        for (writes, count) in self.0.iter_mut().zip(counts) {
            writes.truncate(*count);
            if let Some(last) = writes.last_mut() {
                last.acknowledged.get_or_insert(now);
            }
        }
    }

    /// Finds a batch that was sent and acknowledged between `from` and `to`, and returns the writes
    /// that a restore to its revision must contain.
    pub(super) fn revision_within(&self, from: Timestamp, to: Timestamp) -> Option<ExpectedWrites> {
        self.0
            .iter()
            .flatten()
            .filter(|write| write.sent >= from && write.acknowledged.is_some_and(|time| time <= to))
            .find_map(|write| {
                Some(ExpectedWrites::Revision { last: write.revision?, sent: write.sent })
            })
    }
}

pub(super) fn key_prefix(writer: usize) -> String {
    format!("{PREFIX}{writer}/")
}

/// Returns the length of the prefix of `writes` that produces the state `found`.
fn matching_prefix_len(
    writes: &[JournaledWrite],
    found: &BTreeMap<&String, Bytes>,
) -> Option<usize> {
    let Some(last_batch) =
        found.values().filter_map(|value| crate::value::author(value)).map(|(id, _)| id).max()
    else {
        return found.is_empty().then_some(0);
    };
    let batch_count = writes.iter().position(|write| write.id == last_batch)? + 1;
    // Try the batch both with and without the delete that may follow it.
    (batch_count..=writes.len().min(batch_count + 1))
        .rev()
        .find(|count| state_after(writes.split_at(*count).0) == *found)
}

fn state_after(writes: &[JournaledWrite]) -> BTreeMap<&String, Bytes> {
    let mut last = BTreeMap::new();
    for write in writes {
        last.extend(
            write
                .changes
                .iter()
                .enumerate()
                .map(|(item, (key, length))| (key, (write.id, item, *length))),
        );
    }
    last.into_iter()
        .filter_map(|(key, (id, item, length))| Some((key, value(id, item, length?))))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// Returns a journal in which writer 0 has revisions 1 and 3 followed by a delete, and writer 1
    /// has revision 2. Write `n` lasts from second `10 * n` to second `10 * n + 1`.
    fn journal() -> ArchiveJournal {
        let write = |id: u64, keys: &[&str], length: Option<usize>| JournaledWrite {
            id,
            changes: keys.iter().map(|key| (format!("{PREFIX}{key}"), length)).collect(),
            sent: second(10 * id.cast_signed()),
            acknowledged: Some(second(10 * id.cast_signed() + 1)),
            revision: length.map(|_| id),
        };
        let first = vec![
            write(1, &["0/0", "0/1"], Some(30)),
            write(3, &["0/0", "0/1"], Some(30)),
            write(4, &["0/1"], None),
        ];
        ArchiveJournal(vec![first, vec![write(2, &["1/0"], Some(30))]])
    }

    fn contents(journal: &ArchiveJournal, counts: [usize; 2]) -> ValuesByKey {
        let states =
            journal.0.iter().zip(counts).flat_map(|(writes, count)| state_after(&writes[..count]));
        states.map(|(key, value)| (key.clone(), value)).collect()
    }

    #[test]
    fn only_states_at_the_expected_time_pass() {
        let journal = journal();
        for (expected, passing) in [
            (ExpectedWrites::ALL, &[[3, 1]][..]),
            (ExpectedWrites::Until(second(25)), &[[1, 1], [2, 1], [3, 1]]),
            (ExpectedWrites::At(second(5)), &[[0, 0]]),
            (ExpectedWrites::At(second(35)), &[[2, 1]]),
            (ExpectedWrites::Revision { last: 2, sent: second(20) }, &[[1, 0], [1, 1]]),
            // `[2, 0]` must fail because it has revision 3 without revision 2.
            (ExpectedWrites::Until(second(15)), &[[1, 0], [1, 1], [2, 1], [3, 1]]),
        ] {
            let all = (0..=3).flat_map(|first| [[first, 0], [first, 1]]);
            let passed: Vec<_> = all
                .filter(|counts| journal.compare(&contents(&journal, *counts), expected).is_ok())
                .collect();
            assert_eq!(passed, passing, "{expected:?}");
        }
    }

    #[test]
    fn partial_batch_and_corrupt_byte_are_detected() {
        let (journal, key) = (journal(), format!("{PREFIX}0/1"));
        let mut changed = contents(&journal, [2, 1])[&key].to_vec();
        changed[29] ^= 1;
        for wrong in [contents(&journal, [1, 1])[&key].clone(), changed.into()] {
            let mut found = contents(&journal, [2, 1]);
            found.insert(key.clone(), wrong);
            assert!(journal.compare(&found, ExpectedWrites::Until(second(0))).is_err());
        }
    }
}
