//! Reclaiming: expired entries and ended idempotency records are deleted by a write like any other.
//!
//! The index by expiry changes in one write with the entries that it names. So an entry is the expired one as long as the index names
//! it, and its record, which may have to come from disk, is not read.

use std::{collections::BTreeMap, ops::ControlFlow};

use kvstore_storage::{EngineError, Position, limits::GROUP_BYTES_MAX};
use kvstore_types::Timestamp;

use super::{database::Database, write_back::WhenFull};
use crate::{
    engine::{ExpiredEntry, ReclaimCounts},
    log::commit_record::{After, CommitRecord, KeyChange, Stored},
    tables::{
        ReadMode, Span, Table, Tables,
        layout::{
            Placement, decode_expiry, expiry_key, first_expiry_key_after, key_after,
            parse_expiry_key,
        },
    },
};

impl<T: Tables> Database<T> {
    /// Expired entries in their order. It stops early where their keys take as many bytes as a commit group may.
    pub(super) fn due(
        &self,
        after: Option<&ExpiredEntry>,
        now: Timestamp,
        limit: usize,
    ) -> Result<Vec<ExpiredEntry>, EngineError> {
        if let Err(error) = self.write_back(WhenFull::Fail) {
            // Then nothing can be deleted either.
            tracing::debug!(%error, "what was written last is not in the index by expiry yet");
        }
        let lower = after.map(|after| key_after(&indexed_key(after))).unwrap_or_default();
        let span = Span { lower, upper: Some(first_expiry_key_after(now)), reverse: false };
        let (mut due, mut bytes) = (Vec::new(), 0);
        self.tables.scan(Table::Expiry, span, None, ReadMode::Cached, |indexed, _| {
            if due.len() == limit || bytes >= GROUP_BYTES_MAX {
                return Ok(ControlFlow::Break(()));
            }
            let (expires_at, revision, key) = parse_expiry_key(indexed)?;
            bytes += indexed.len();
            due.push(ExpiredEntry { expires_at, revision, key });
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(due)
    }

    /// When the next entry expires after this time, if one does.
    pub(super) fn next_expiry(&self, after: Timestamp) -> Result<Option<Timestamp>, EngineError> {
        self.write_back(WhenFull::Wait)?;
        let span = Span { lower: first_expiry_key_after(after), ..Span::default() };
        self.tables.scan(Table::Expiry, span, None, ReadMode::Cached, |indexed, _| {
            Ok(ControlFlow::Break(parse_expiry_key(indexed)?.0))
        })
    }

    pub(super) fn reclaim(
        &self,
        due: &[ExpiredEntry],
        certain: Timestamp,
        proposed: Timestamp,
    ) -> Result<ReclaimCounts, EngineError> {
        if self.tables.damage().is_some() {
            return Ok(ReclaimCounts::default());
        }
        if !due.is_empty() || self.request_bytes() > 0 {
            // What the indexes name must be what is stored. Other writes wait meanwhile, so it is not done for nothing.
            self.write_back(WhenFull::Fail)?;
        }
        let before = self.position();
        // No revision is used, and the stamp stays where it is unless time went on: a caller can't tell that this ran.
        let position = Position { stamp: before.stamp.max(proposed), ..before };
        let keys =
            self.still_indexed(due.iter().filter(|expired| expired.expires_at <= position.stamp))?;
        let (requests, bytes) = self.ended_requests(certain)?;
        let counts = ReclaimCounts { entries: keys.len(), requests: requests.len() };
        let request_bytes = self.request_bytes().saturating_sub(bytes);
        let record = CommitRecord { position, request_bytes, keys, requests, meta: Vec::new() };
        if !record.is_empty() {
            self.commit(record)?;
        }
        Ok(counts)
    }

    /// The deletes of those entries that the index still names. They are neighbours in it, so one scan finds them.
    fn still_indexed<'a>(
        &self,
        due: impl Iterator<Item = &'a ExpiredEntry>,
    ) -> Result<Vec<KeyChange>, EngineError> {
        let due: BTreeMap<_, _> = due.map(|expired| (indexed_key(expired), expired)).collect();
        let mut keys = Vec::with_capacity(due.len());
        let Some((first, last)) = due.keys().next().zip(due.keys().next_back()) else {
            return Ok(keys);
        };
        let span = Span { lower: first.clone(), upper: Some(key_after(last)), reverse: false };
        self.tables.scan(Table::Expiry, span, None, ReadMode::Cached, |indexed, placement| {
            if let Some(ExpiredEntry { key, revision, expires_at }) = due.get(indexed) {
                let is_out_of_line = decode_expiry(placement)? == Placement::OutOfLine;
                let before = Some(Stored {
                    revision: *revision,
                    expires_at: Some(*expires_at),
                    is_out_of_line,
                });
                keys.push(KeyChange { key: key.clone(), before, after: After::Expired });
            }
            Ok(ControlFlow::<()>::Continue(()))
        })?;
        Ok(keys)
    }
}

fn indexed_key(ExpiredEntry { key, revision, expires_at }: &ExpiredEntry) -> Vec<u8> {
    expiry_key(key, *revision, *expires_at)
}
