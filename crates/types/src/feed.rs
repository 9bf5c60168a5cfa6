//! Types for the change feed, which lists changes to keys in commit order, and for the cursors that
//! track a reader's position in it.
//!
//! The feed is read from a store's log of numbered *records*, each of which can hold several
//! changes. A cursor can point into a record. For example, `record: 7` with `changes: 2` means that
//! the reader has seen all records up to 7, and the first two changes of the next record.

use std::{fmt, str::FromStr};

use crate::{Entry, Key, Projection, Revision};

/// A change to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeEvent {
    /// The key was written.
    Put(Entry),
    /// The key was deleted.
    Deleted {
        /// The deleted key.
        key: Key,
        /// The revision of the batch that deleted the key.
        revision: Revision,
    },
    /// The entry expired and was removed.
    Expired {
        /// The expired key.
        key: Key,
        /// The revision of the expired entry.
        revision: Revision,
    },
}

impl ChangeEvent {
    /// Returns the key that changed.
    #[must_use]
    pub const fn key(&self) -> &Key {
        match self {
            Self::Put(entry) => &entry.key,
            Self::Deleted { key, .. } | Self::Expired { key, .. } => key,
        }
    }
}

/// A position in the change feed of one store. A reader with this cursor has seen all earlier
/// changes. Clients must treat its string representation as opaque.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FeedCursor {
    /// Identifies the store that issued the cursor.
    pub store: u32,
    /// The number of the last log record that was read completely.
    pub record: u64,
    /// Distinguishes the last record that was read, completely or partially, from other records
    /// with the same number. Record numbers can be reused if the store's history forks, for example
    /// after a restore. The embedded store uses the record's *incarnation*, a random number that is
    /// chosen each time the log is opened. PostgreSQL uses the record's timestamp.
    pub run: u64,
    /// The number of changes already read from the record after `record`.
    pub changes: u64,
    /// The location of the record after `record`, as a log file number and a byte offset.
    pub place: (u64, u64),
}

impl fmt::Display for FeedCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { store, record, run, changes, place: (file, offset) } = self;
        write!(f, "{run:016x}-{store:x}-{record:x}-{changes:x}-{file:x}-{offset:x}")
    }
}

/// The error returned when a string is not a valid change feed cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is not a valid change feed cursor")]
pub struct FeedCursorError;

impl FromStr for FeedCursor {
    type Err = FeedCursorError;

    fn from_str(text: &str) -> Result<Self, FeedCursorError> {
        let mut fields = text.split('-');
        let run = take_number(&mut fields)?;
        let store = u32::try_from(take_number(&mut fields)?).map_err(|_| FeedCursorError)?;
        let record = take_number(&mut fields)?;
        let changes = take_number(&mut fields)?;
        let file = take_number(&mut fields)?;
        let offset = take_number(&mut fields)?;

        if fields.next().is_some() {
            return Err(FeedCursorError);
        }
        Ok(Self { store, record, run, changes, place: (file, offset) })
    }
}

/// The cursor of a reader that may first list the existing entries and then follow the changes. It
/// combines a feed position with the range of keys listed so far.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangesCursor {
    /// The position in the change feed.
    pub feed: FeedCursor,
    /// The keys whose entries the reader has already received.
    pub known: KnownKeys,
}

/// The range of keys whose entries a reader has already received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KnownKeys {
    /// No keys have been listed yet.
    None,
    /// All keys up to and including this one have been listed.
    UpTo(Key),
    /// All keys have been listed, so only changes follow.
    All,
}

impl KnownKeys {
    /// Returns whether `key` is in the range that has been listed.
    #[must_use]
    pub fn contain(&self, key: &Key) -> bool {
        match self {
            Self::None => false,
            Self::UpTo(last) => key <= last,
            Self::All => true,
        }
    }
}

/// Formats the feed cursor. If the listing is incomplete, appends `-k` and the last listed key in
/// hexadecimal.
impl fmt::Display for ChangesCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.feed.fmt(f)?;
        match &self.known {
            KnownKeys::All => Ok(()),
            KnownKeys::None => f.write_str("-k"),
            KnownKeys::UpTo(key) => {
                f.write_str("-k")?;
                key.as_bytes().iter().try_for_each(|byte| write!(f, "{byte:02x}"))
            }
        }
    }
}

impl FromStr for ChangesCursor {
    type Err = FeedCursorError;

    fn from_str(text: &str) -> Result<Self, FeedCursorError> {
        let Some((feed, hex_key)) = text.split_once("-k") else {
            return Ok(Self { feed: text.parse()?, known: KnownKeys::All });
        };

        let key_bytes = decode_hex(hex_key).ok_or(FeedCursorError)?;
        let known = if key_bytes.is_empty() {
            KnownKeys::None
        } else {
            KnownKeys::UpTo(Key::from_bytes(&key_bytes).map_err(|_| FeedCursorError)?)
        };
        Ok(Self { feed: feed.parse()?, known })
    }
}

/// A request for the changes after a cursor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedQuery {
    /// The position after which to read.
    pub after: FeedCursor,
    /// Only changes to keys with this prefix are returned.
    pub prefix: Box<str>,
    /// A soft limit on the number of events. Once it is reached, the page ends at the end of the
    /// current batch.
    pub limit: usize,
    /// Whether entries include their values.
    pub projection: Projection,
}

/// A page of changes in commit order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedPage {
    /// The changes that match the query.
    pub events: Vec<ChangeEvent>,
    /// The position after the last change that was examined. It advances even if no change matched.
    pub next: FeedCursor,
}

/// Parses the next field of a cursor as a hexadecimal number.
fn take_number<'a>(fields: &mut impl Iterator<Item = &'a str>) -> Result<u64, FeedCursorError> {
    let digits = fields.next().filter(|field| is_hex(field)).ok_or(FeedCursorError)?;
    u64::from_str_radix(digits, 16).map_err(|_| FeedCursorError)
}

/// Decodes pairs of hexadecimal digits.
fn decode_hex(text: &str) -> Option<Vec<u8>> {
    if !text.len().is_multiple_of(2) || !is_hex(text) {
        return None;
    }

    let pairs = text.as_bytes().chunks(2);
    pairs.map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()).collect()
}

/// This check is needed because `from_str_radix` also accepts a plus sign.
fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_round_trips_and_malformed_cursors_are_rejected() {
        let cursor = FeedCursor { store: 7, record: u64::MAX, run: 9, changes: 0, place: (12, 64) };
        assert_eq!(cursor.to_string().parse(), Ok(cursor));
        for text in [
            "",
            "7",
            "7-1-2-0-1",
            "7-1-2-0-1-40-0",
            "-7-1-2-0-1-40",
            "7-1-2-0-1-",
            "+7-1-2-0-1-40",
            "7-100000000-2-0-1-40",
            "a-b-c-d-e-é",
        ] {
            assert_eq!(text.parse::<FeedCursor>(), Err(FeedCursorError), "{text:?}");
        }
    }

    #[test]
    fn changes_cursor_encodes_known_keys() {
        let feed = FeedCursor { store: 7, record: 3, run: 9, changes: 0, place: (12, 64) };
        let key = Key::new("é-k/1").unwrap();
        for known in [KnownKeys::All, KnownKeys::None, KnownKeys::UpTo(key)] {
            let cursor = ChangesCursor { feed, known };
            assert_eq!(cursor.to_string().parse(), Ok(cursor));
        }
        // A plain `FeedCursor` has no key suffix.
        assert_eq!(format!("{feed}-k61").parse::<FeedCursor>(), Err(FeedCursorError));
        for text in ["-k6", "-k00", "-kff", "-k+1", "-k61-k61"] {
            assert_eq!(
                format!("{feed}{text}").parse::<ChangesCursor>(),
                Err(FeedCursorError),
                "{text}"
            );
        }
        assert_eq!("-k61".parse::<ChangesCursor>(), Err(FeedCursorError));
    }
}
