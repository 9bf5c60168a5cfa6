//! Reclaiming: expired entries and ended idempotency records are deleted by a write like any other.
//!
//! The index by expiry record in one write with the entries that it names. So an entry is the expired one as long as the index names
//! it, and its record, which may have to come from disk, is not read.

use kvstore_storage::{EngineError, Position, limits::GROUP_BYTES_MAX};
use kvstore_types::Timestamp;
use rocksdb::{DBRawIterator, IteratorMode, ReadOptions};

use super::{database::Database, write_back::WhenFull};
use crate::{
    commit::evaluate_group::carried,
    engine::{Reclaimable, Reclaimed},
    log::commit_record::{After, CommitRecord, KeyChange, Stored},
    rocksdb::{
        errors::read_error,
        layout::{self, EXPIRY, Placement, expiry_key, parse_expiry_key},
    },
};

/// Expired entries in their order. It stops early where their keys take as many bytes as a commit group may.
pub(crate) fn due(database: &Database, after: Option<&Reclaimable>, now: Timestamp, limit: usize) -> Result<Vec<Reclaimable>, EngineError> {
    let mut options = ReadOptions::default();
    if let Some(Reclaimable { expires_at, revision, key }) = after {
        // No key holds a zero byte, so this is the first text after the key. What was deleted before it is not gone through again.
        options.set_iterate_lower_bound([&expiry_key(key, *revision, *expires_at)[..], &[0]].concat());
    }
    options.set_iterate_upper_bound(now.next().as_micros().to_be_bytes().to_vec());
    if let Err(error) = database.write_back(WhenFull::Fail) {
        // Then nothing can be deleted either.
        tracing::debug!(%error, "what was written last is not in the index by expiry yet");
    }
    let (mut due, mut bytes) = (Vec::new(), 0);
    for indexed in database.db.iterator_cf_opt(database.family(EXPIRY)?, options, IteratorMode::Start).take(limit) {
        let (indexed, _) = indexed.map_err(read_error)?;
        let (expires_at, revision, key) = parse_expiry_key(&indexed)?;
        bytes += indexed.len();
        due.push(Reclaimable { expires_at, revision, key });
        if bytes >= GROUP_BYTES_MAX {
            break;
        }
    }
    Ok(due)
}

pub(crate) fn reclaim(
    database: &Database,
    due: &[Reclaimable],
    certain: Timestamp,
    proposed: Timestamp,
    meta: &[(&str, &[u8])],
) -> Result<Reclaimed, EngineError> {
    if database.damage.found().is_some() {
        return Ok(Reclaimed::default());
    }
    if !due.is_empty() || database.request_bytes() > 0 {
        // What the indexes name must be what is stored. Other writes wait meanwhile, so it is not done for nothing.
        database.write_back(WhenFull::Fail)?;
    }
    let before = database.position();
    // No revision is used, and the stamp stays where it is unless time went on: a caller can't tell that this ran.
    let position = Position { stamp: before.stamp.max(proposed), ..before };
    let mut keys = Vec::new();
    let mut index = Index::of(database)?;
    for Reclaimable { key, revision, expires_at } in due.iter().filter(|expired| expired.expires_at <= position.stamp) {
        if let Some(placement) = index.placement(&expiry_key(key, *revision, *expires_at))? {
            let before = Stored { revision: *revision, expires_at: Some(*expires_at), is_out_of_line: placement == Placement::OutOfLine };
            keys.push(KeyChange { key: key.clone(), before: Some(before), after: After::Expired });
        }
    }
    let (requests, bytes) = database.ended_requests(certain)?;
    let reclaimed = Reclaimed { entries: keys.len(), requests: requests.len() };
    let request_bytes = database.request_bytes().saturating_sub(bytes);
    let record = CommitRecord { position, request_bytes, keys, requests, meta: carried(meta) };
    if !record.is_empty() {
        database.commit(record)?;
    }
    Ok(reclaimed)
}

/// The index by expiry, looked up in its order: the next name is mostly the next record.
struct Index<'a>(DBRawIterator<'a>);

impl<'a> Index<'a> {
    fn of(database: &'a Database) -> Result<Self, EngineError> {
        Ok(Self(database.db.raw_iterator_cf(database.family(EXPIRY)?)))
    }

    /// Where the value of the entry lies that is indexed so; `None` if there is no such entry.
    fn placement(&mut self, indexed: &[u8]) -> Result<Option<Placement>, EngineError> {
        if self.0.key() != Some(indexed) {
            self.0.seek(indexed);
            self.0.status().map_err(read_error)?;
        }
        let Some((_, value)) = self.0.item().filter(|(key, _)| *key == indexed) else { return Ok(None) };
        let placement = layout::decode_expiry(value)?;
        self.0.next();
        Ok(Some(placement))
    }
}
