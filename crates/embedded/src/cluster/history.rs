//! The change feed's way into the cluster's log: by the index of entries, which is the same on every node.

use std::{collections::VecDeque, io};

use bytes::{Bytes, BytesMut};
use kvstore_types::FeedCursor;
use openraft::EntryPayload;

use super::{
    codec,
    raft_log::RaftLog,
    raft_types::{Entry, record_id},
};
use crate::log::{
    change_feed::history::{History, HistoryReader},
    commit_record::CommitRecord,
    wal::{LogOffset, Record},
};

impl History for RaftLog {
    fn records(&self) -> Box<dyn HistoryReader + '_> {
        Box::new(Entries { log: self, piece: VecDeque::new() })
    }
}

struct Entries<'a> {
    log: &'a RaftLog,
    /// Entries that were read at once.
    piece: VecDeque<Entry>,
}

impl HistoryReader for Entries<'_> {
    fn record_after(
        &mut self,
        from: &FeedCursor,
        wants_values: &mut dyn FnMut(&Record) -> bool,
    ) -> io::Result<Option<(Record, LogOffset)>> {
        // Records are counted from 1, and entries from 0: this is the entry before the one that is read.
        let before = from.record.checked_sub(1);
        while self.piece.front().is_some_and(|entry| Some(entry.log_id.index) < before) {
            self.piece.pop_front();
        }
        let first = before.unwrap_or(0);
        if self.piece.front().is_none_or(|entry| entry.log_id.index != first) || self.piece.len() < 2 {
            self.piece = self.log.read_piece(first)?.into();
        }
        let mut entries = self.piece.iter();
        let predecessor_run = if before.is_some() { entries.next().map(|entry| entry.log_id.leader_id.term) } else { Some(0) };
        let Some((predecessor_run, entry)) = predecessor_run.zip(entries.next()) else { return Ok(None) };
        if entry.log_id.index != from.record {
            return Ok(None);
        }
        let mut record = Record {
            id: record_id(&entry.log_id),
            predecessor_run,
            heads: heads(entry),
            values: Bytes::new(),
            values_len: codec::values(entry).map(|value| value.len() as u64).sum(),
        };
        if wants_values(&record) {
            let mut values = BytesMut::with_capacity(usize::try_from(record.values_len).map_err(io::Error::other)?);
            codec::values(entry).for_each(|value| values.extend_from_slice(value));
            record.values = values.freeze();
        }
        Ok(Some((record, LogOffset::default())))
    }
}

fn heads(entry: &Entry) -> Bytes {
    if let EntryPayload::Normal(proposal) = &entry.payload {
        return proposal.heads.clone();
    }
    let mut heads = Vec::new();
    CommitRecord::default().encode_heads(&mut heads);
    heads.into()
}
