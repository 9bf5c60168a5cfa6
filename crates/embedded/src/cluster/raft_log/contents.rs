//! What is in the log: the newest entries themselves, and where the others are in the files.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    ops::Range,
};

use openraft::{EntryPayload, storage::IOFlushed};

use super::{
    files::Files,
    step::{RecordPlace, Step, after},
};
use crate::{
    cluster::raft_types::{Entry, LogId, Types, Vote},
    log::wal::LogOffset,
};

/// Entries that are on disk are kept in memory up to so many bytes, for nodes that are a moment behind.
const RECENT_BYTES_MAX: u64 = 16 << 20;
/// Between two places that are known there is about so much log.
const PLACE_EVERY_BYTES: u64 = 64 << 10;
/// How many of these a piece of the log goes over that is read at once.
const PLACES_PER_PIECE: usize = 8;

#[derive(Default)]
pub(super) struct Contents {
    /// The last entry that is not in the log any more.
    pub(super) purged: Option<LogId>,
    pub(super) last: Option<LogId>,
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    /// The newest entries, without a gap up to the last one.
    recent: VecDeque<Entry>,
    recent_bytes: u64,
    /// Where records begin, by the index of their first entry.
    places: BTreeMap<u64, RecordPlace>,
    /// The index after the last entry that is on disk.
    written: u64,
    pub(super) queue: Vec<Step>,
    /// The record up to which files may be deleted, until the log's thread has done it.
    purge: Option<u64>,
    pub(super) is_full: bool,
    pub(super) is_stopping: bool,
}

fn entry_bytes(entry: &Entry) -> u64 {
    64 + if let EntryPayload::Normal(proposal) = &entry.payload { proposal.bytes() } else { 0 }
}

impl Contents {
    /// Reads the files. Entries after `applied` come into memory.
    pub(super) fn read(files: &Files, applied: Option<&LogId>) -> io::Result<Self> {
        let mut contents = Self::default();
        files.read_all(after(applied), &mut |place, record| {
            (contents.vote, contents.committed) = (record.vote, record.committed);
            for step in record.steps {
                if contents.last.is_none() {
                    (contents.purged, contents.last) = (step.previous, step.previous);
                }
                contents.begin_after(step.previous);
                if let Some(first) = step.ids.first() {
                    contents.note_place(first.index, place);
                    contents.last = step.ids.last().copied();
                }
                step.entries.into_iter().for_each(|entry| contents.keep(entry));
                while contents.recent_bytes > RECENT_BYTES_MAX {
                    contents.drop_oldest();
                }
            }
        })?;
        contents.written = after(contents.last.as_ref());
        Ok(contents)
    }

    fn keep(&mut self, entry: Entry) {
        self.recent_bytes += entry_bytes(&entry);
        self.recent.push_back(entry);
    }

    fn drop_oldest(&mut self) {
        self.recent_bytes -= self.recent.pop_front().as_ref().map_or(0, entry_bytes);
    }

    fn note_place(&mut self, first: u64, place: RecordPlace) {
        let is_near = |(_, last): (&u64, &RecordPlace)| {
            last.place.segment == place.place.segment && place.place.offset < last.place.offset + PLACE_EVERY_BYTES
        };
        if !self.places.last_key_value().is_some_and(is_near) {
            self.places.insert(first, place);
        }
    }

    /// Has the log end with an entry that it has, or go on after one that it lacks.
    pub(super) fn begin_after(&mut self, previous: Option<LogId>) {
        if previous == self.last {
            return;
        }
        let next = after(previous.as_ref());
        if next > after(self.last.as_ref()) {
            // What lies between came by a snapshot.
            self.recent.clear();
            self.forget_places();
            self.purged = previous;
        }
        while self.recent.back().is_some_and(|entry| entry.log_id.index >= next) {
            self.recent.pop_back();
        }
        self.recent_bytes = self.recent.iter().map(entry_bytes).sum();
        drop(self.places.split_off(&next));
        self.written = self.written.min(next);
        self.last = previous;
    }

    /// Appends entries, and queues them to be written.
    pub(super) fn append(&mut self, entries: Vec<Entry>, flushed: Option<IOFlushed<Types>>) {
        let previous = self.last;
        for entry in &entries {
            self.last = Some(entry.log_id);
            self.keep(entry.clone());
        }
        self.queue.push(Step { previous, entries, flushed });
    }

    /// Whether an entry is in memory, and not another one in its place.
    fn has_recent(&self, id: &LogId) -> bool {
        let first = self.recent.front().map_or(u64::MAX, |entry| entry.log_id.index);
        let place = id.index.checked_sub(first).and_then(|place| usize::try_from(place).ok());
        place.and_then(|place| self.recent.get(place)).is_some_and(|entry| entry.log_id == *id)
    }

    /// Notes that steps are on disk. Gives the record up to which files may be deleted, where that is to be done.
    pub(super) fn written(&mut self, steps: &[Step], place: LogOffset, number: u64) -> Option<u64> {
        self.is_full = false;
        for step in steps {
            if let Some((first, last)) = step.entries.first().zip(step.entries.last())
                && self.has_recent(&last.log_id)
            {
                self.note_place(first.log_id.index, RecordPlace { place, number });
                self.written = last.log_id.index + 1;
            }
        }
        while self.recent_bytes > RECENT_BYTES_MAX && self.recent.front().is_some_and(|entry| entry.log_id.index < self.written) {
            self.drop_oldest();
        }
        self.purge.take()
    }

    /// Forgets entries up to this one. Says whether the log is empty now.
    pub(super) fn purge(&mut self, upto: LogId) -> bool {
        self.purged = self.purged.max(Some(upto));
        // What comes after it may begin within that record.
        if let Some((first, place)) = self.places.range(..=upto.index + 1).next_back().map(|(first, place)| (*first, *place)) {
            self.purge = Some(place.number.saturating_sub(1));
            self.places = self.places.split_off(&first);
        }
        while self.recent.front().is_some_and(|entry| entry.log_id.index <= upto.index) {
            self.drop_oldest();
        }
        let is_empty = after(self.last.as_ref()) <= after(self.purged.as_ref());
        if is_empty {
            self.last = self.purged;
            self.forget_places();
        }
        is_empty
    }

    /// Has all files deleted that end before what comes next. A place that stayed would be taken for the first file's for ever.
    fn forget_places(&mut self) {
        if let Some((_, last)) = std::mem::take(&mut self.places).pop_last() {
            self.purge = Some(last.number);
        }
    }

    /// The indexes of the first entry, and after the last one.
    pub(super) fn range(&self) -> (u64, u64) {
        (self.first(), after(self.last.as_ref()))
    }

    /// The index of the first entry. A log that nothing was purged from may begin after 0.
    fn first(&self) -> u64 {
        let found =
            self.places.first_key_value().map(|(first, _)| *first).into_iter().chain(self.recent.front().map(|entry| entry.log_id.index));
        if self.purged.is_some() { after(self.purged.as_ref()) } else { found.min().unwrap_or(0) }
    }

    /// Entries of this range that are in memory, and the range of those that are in the files alone.
    pub(super) fn read_recent(&self, range: &Range<u64>) -> (Range<u64>, Vec<Entry>) {
        let range = range.start.max(self.first())..range.end.min(after(self.last.as_ref()));
        let first = self.recent.front().map_or(range.end, |entry| entry.log_id.index);
        let recent = self.recent.iter().skip(usize::try_from(range.start.saturating_sub(first)).unwrap_or(usize::MAX));
        let recent = recent.take_while(|entry| entry.log_id.index < range.end).cloned().collect();
        (range.start..first.min(range.end), recent)
    }

    /// Where to look for entries of this range: from a record on, up to before another one, if there is one.
    pub(super) fn places_of(&self, range: &Range<u64>) -> Option<(LogOffset, Option<u64>)> {
        let from = self.places.range(..=range.start).next_back().map(|(_, place)| place.place)?;
        Some((from, self.places.range(range.end..).next().map(|(_, place)| place.number)))
    }

    /// The last entry of the oldest file, if there are others.
    pub(super) fn last_of_first_file(&self) -> Option<u64> {
        let (_, first) = self.places.first_key_value()?;
        let next = self.places.iter().find(|(_, place)| place.place.segment > first.place.segment);
        next.and_then(|(index, _)| index.checked_sub(1))
    }

    /// Where a piece ends that begins with this entry: a read must not take all of the log into memory.
    pub(super) fn piece_end(&self, from: u64) -> u64 {
        self.places.range(from + 1..).nth(PLACES_PER_PIECE).map_or(u64::MAX, |(index, _)| *index)
    }
}
