//! Lets the change feed read the Raft log. Records are addressed by entry index, which is the same
//! on every node.

use std::{collections::VecDeque, io};

use bytes::{Bytes, BytesMut};
use kvstore_embedded::replication::{
    CommitRecord, HistoryReader, LogOffset, RawWalRecord, ReadableLog,
};
use kvstore_types::FeedCursor;
use openraft::EntryPayload;

use super::raft_log::{RaftLog, is_purged};
use crate::raft_types::{RaftLogEntry, codec::encoded, record_id};

impl ReadableLog for RaftLog {
    fn records(&self) -> Box<dyn HistoryReader + '_> {
        Box::new(RaftHistoryReader { log: self, buffered: VecDeque::new() })
    }
}

struct RaftHistoryReader<'a> {
    log: &'a RaftLog,
    /// Entries that have been read ahead.
    buffered: VecDeque<RaftLogEntry>,
}

impl RaftHistoryReader<'_> {
    /// Returns the entry at `index` if the log contains it, and drops earlier entries from the
    /// buffer.
    fn entry(&mut self, index: u64) -> io::Result<Option<&RaftLogEntry>> {
        while self.buffered.pop_front_if(|entry| entry.log_id.index < index).is_some() {}

        if self.buffered.front().is_none_or(|entry| entry.log_id.index != index) {
            self.buffered = match self.log.read_chunk(index..u64::MAX) {
                Err(error) if is_purged(&error) => VecDeque::new(),
                read => read?.into(),
            };
        }

        Ok(self.buffered.front().filter(|entry| entry.log_id.index == index))
    }

    /// Returns the term of the entry before `index`, which may be the last purged entry. The term
    /// before the first entry is 0.
    fn term_before(&mut self, index: u64) -> io::Result<Option<u64>> {
        let Some(before) = index.checked_sub(1) else { return Ok(Some(0)) };
        let candidate = self.entry(before)?.map(|entry| entry.log_id).or_else(|| self.log.purged());
        // The last purged entry only helps if it is the one directly before `index`.
        Ok(candidate.filter(|id| id.index == before).map(|id| id.leader_id.term))
    }
}

impl HistoryReader for RaftHistoryReader<'_> {
    fn record_after(
        &mut self,
        from: &FeedCursor,
        wants_values: &mut dyn FnMut(&RawWalRecord) -> bool,
    ) -> io::Result<Option<(RawWalRecord, LogOffset)>> {
        // Records are numbered from 1 and entries from 0, so this is the index of the next record.
        let index = from.record;
        // The change feed calls a term an incarnation.
        let Some(predecessor_incarnation) = self.term_before(index)? else { return Ok(None) };
        let Some(entry) = self.entry(index)? else { return Ok(None) };

        let proposal = match &entry.payload {
            EntryPayload::Normal(proposal) => Some(proposal),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        };
        // An entry without data appears as a record without changes.
        let entry_headers = match proposal {
            Some(proposal) => proposal.headers.clone(),
            None => encoded(|headers| CommitRecord::default().encode_headers(headers)),
        };

        let values = proposal.into_iter().flat_map(|proposal| proposal.record.values());
        let mut record = RawWalRecord {
            id: record_id(&entry.log_id),
            predecessor_incarnation,
            entry_headers,
            values: Bytes::new(),
            values_len: values.clone().map(|value| value.len() as u64).sum(),
        };

        if wants_values(&record) {
            let capacity = usize::try_from(record.values_len).map_err(io::Error::other)?;
            let mut joined = BytesMut::with_capacity(capacity);
            for value in values {
                joined.extend_from_slice(value);
            }
            record.values = joined.freeze();
        }
        Ok(Some((record, LogOffset::default())))
    }
}
