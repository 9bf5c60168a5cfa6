//! The change feed: what became of keys, in the order of commits, and the place up to which a reader has it.

use std::{fmt, str::FromStr};

use crate::{Entry, Key, Projection, Revision};

/// What became of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeEvent {
    /// It was written.
    Put(Entry),
    /// It was deleted, by the batch of this revision.
    Deleted {
        /// The key.
        key: Key,
        /// The batch.
        revision: Revision,
    },
    /// Its entry of this revision had expired, and was removed.
    Expired {
        /// The key.
        key: Key,
        /// The entry's revision.
        revision: Revision,
    },
}

impl ChangeEvent {
    /// The key that it is about.
    #[must_use]
    pub const fn key(&self) -> &Key {
        match self {
            Self::Put(entry) => &entry.key,
            Self::Deleted { key, .. } | Self::Expired { key, .. } => key,
        }
    }
}

/// A place in the history of one store: all changes before it are known to whoever has it. Its text means nothing to others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FeedCursor {
    /// What tells the store from others.
    pub store: u32,
    /// The last record of the log that was read to its end.
    pub record: u64,
    /// What tells the last record that was read, to its end or not, from one with its number in another history.
    pub run: u64,
    /// How many changes of the record after it were read too.
    pub changes: u64,
    /// Where that record begins: the number of its file, and the offset.
    pub place: (u64, u64),
}

impl fmt::Display for FeedCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { store, record, run, changes, place: (file, offset) } = self;
        write!(f, "{run:016x}-{store:x}-{record:x}-{changes:x}-{file:x}-{offset:x}")
    }
}

/// The text is not a cursor of a change feed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is not a cursor of the change feed")]
pub struct FeedCursorError;

impl FromStr for FeedCursor {
    type Err = FeedCursorError;

    fn from_str(text: &str) -> Result<Self, FeedCursorError> {
        let mut numbers = text.split('-').map(|number| {
            let is_hex = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_hexdigit());
            if is_hex {
                u64::from_str_radix(number, 16).map_err(|_| FeedCursorError)
            } else {
                Err(FeedCursorError)
            }
        });
        let mut next = || numbers.next().unwrap_or(Err(FeedCursorError));
        let run = next()?;
        let store = u32::try_from(next()?).map_err(|_| FeedCursorError)?;
        let cursor =
            Self { store, record: next()?, run, changes: next()?, place: (next()?, next()?) };
        if numbers.next().is_none() { Ok(cursor) } else { Err(FeedCursorError) }
    }
}

/// A place of a reader that may have begun with the entries that were there: it knows some keys as of a place in the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangesCursor {
    /// The place in the history.
    pub feed: FeedCursor,
    /// Which keys it knows.
    pub known: KnownKeys,
}

/// The keys that a reader has the entries of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KnownKeys {
    /// None yet.
    None,
    /// Those up to this one, and this one.
    UpTo(Key),
    /// All: the rest are changes.
    All,
}

impl KnownKeys {
    /// Whether the reader knows of this key.
    #[must_use]
    pub fn contain(&self, key: &Key) -> bool {
        match self {
            Self::None => false,
            Self::UpTo(last) => key <= last,
            Self::All => true,
        }
    }
}

/// That of the history, and where entries are still to come, `-k` with the last key in hexadecimal digits.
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
        let Some((feed, key)) = text.split_once("-k") else {
            return Ok(Self { feed: text.parse()?, known: KnownKeys::All });
        };
        let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
        let is_hex =
            key.len().is_multiple_of(2) && key.bytes().all(|digit| digit.is_ascii_hexdigit());
        let bytes: Option<Vec<u8>> = key.as_bytes().chunks(2).map(byte).collect();
        let known = match bytes.filter(|_| is_hex) {
            Some(bytes) if bytes.is_empty() => KnownKeys::None,
            Some(bytes) => KnownKeys::UpTo(Key::from_bytes(&bytes).map_err(|_| FeedCursorError)?),
            None => return Err(FeedCursorError),
        };
        Ok(Self { feed: feed.parse()?, known })
    }
}

/// A request for the changes after a place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedQuery {
    /// The place.
    pub after: FeedCursor,
    /// What the keys begin with.
    pub prefix: Box<str>,
    /// After so many events the page ends with the batch that it is in.
    pub limit: usize,
    /// Entries with their values, or without.
    pub projection: Projection,
}

/// Changes in the order of their commits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedPage {
    /// What became of the keys.
    pub events: Vec<ChangeEvent>,
    /// The place after what was looked at. It moves on also where nothing matches.
    pub next: FeedCursor,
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
        // A version without these cursors refuses them.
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
