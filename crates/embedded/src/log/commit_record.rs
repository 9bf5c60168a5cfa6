//! `CommitRecord`: what a commit group did. The log keeps it, and a state applies it.
//!
//! It holds effects and no requests, so nothing is decided when it is applied: no condition, no clock, no limit, no read. Replay is fast,
//! and two versions of the program can't come to different states.

mod codec;
#[cfg(test)]
mod tests;

use kvstore_storage::Position;
use kvstore_types::{Header, IdempotencyKey, IdempotencyRecord, Key, Revision, Timestamp, Value};

pub(crate) use self::codec::add_values;

/// Larger values are stored out of line, apart from their entries. It is a part of the format: an entry is deleted with the value that lies
/// where this says.
pub(crate) const INLINE_BYTES_MAX: u64 = 4 << 10;

/// Whether a value of this length is stored out of line.
pub(crate) const fn is_out_of_line(value_len: u64) -> bool {
    value_len > INLINE_BYTES_MAX
}

/// The bytes that an idempotency record takes, with its place in the queue by age: both keys have a byte before them, one has a stamp.
pub(crate) fn request_bytes(key: &str, record_len: usize) -> u32 {
    u32::try_from(2 * key.len() + 10 + record_len).unwrap_or(u32::MAX)
}

/// What a group of writes did.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CommitRecord {
    /// Where the store stands after it.
    pub position: Position,
    /// The bytes that all idempotency records take after it.
    pub request_bytes: u64,
    /// Batches one after the other; a key that several of them changed is there as often.
    pub keys: Vec<KeyChange>,
    pub requests: Vec<RequestChange>,
    /// Values that are kept beside the data, by their names.
    pub meta: Vec<(String, Vec<u8>)>,
}

/// What became of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyChange {
    pub key: Key,
    /// What was stored under it, also if it had expired: its value and its place in the index by expiry must go.
    pub before: Option<PreviousEntry>,
    pub after: NewState,
}

/// As much of an entry as finds all that is stored of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PreviousEntry {
    pub(crate) revision: Revision,
    pub(crate) expires_at: Option<Timestamp>,
    /// Whether its value lies apart from its record.
    pub(crate) is_out_of_line: bool,
}

/// The new state of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NewState {
    Put(Header, Value),
    /// Deleted by the batch of this revision.
    Deleted(Revision),
    /// Removed once it had expired: no batch did it.
    Expired,
}

/// What became of an idempotency record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestChange {
    /// It is kept, in place of one that had ended.
    Inserted { key: IdempotencyKey, record: IdempotencyRecord, replaced: Option<Timestamp> },
    /// It is gone: its time was over, or there were too many.
    Evicted { key: IdempotencyKey, stamp: Timestamp },
}

impl CommitRecord {
    /// When the first of the entries that it puts expires, if one does.
    pub fn first_expiry(&self) -> Option<Timestamp> {
        let expiry = |change: &KeyChange| {
            if let NewState::Put(header, _) = &change.after { header.expires_at } else { None }
        };
        self.keys.iter().filter_map(expiry).min()
    }

    /// Whether nothing but the position is told.
    pub(crate) const fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.requests.is_empty() && self.meta.is_empty()
    }
}
