//! Formats and parses the names of log objects, snapshot manifests and gap markers, without any
//! I/O. The names contain everything needed to plan a restore, so planning only requires a listing.
//!
//! ```text
//! log/<first record>-<last record>-<incarnation>-<previous incarnation>-<last revision>-<last time>-<first revision>-<earliest time>
//! gaps/<first record>-<last record>-<incarnation>-<previous incarnation>-<last revision>-<last time>
//! snapshots/<record>-<incarnation>-<revision>-<time>-<creation time>
//! ```
//!
//! An incarnation is one run of a log writer. `<previous incarnation>` is the incarnation that
//! wrote the record directly before `<first record>`. The first number in a name has 20 digits,
//! incarnations have 16 hex digits, and times are microseconds since the Unix epoch.
//!
//! For example, a log object with the records 11 to 20 has record 10 as `before` and record 20 as
//! `last`, and its `first()` is 11. A gap marker for the same range has the same `before` and
//! `last`. It contains no records, so like a snapshot it only stands for the point `last`, and its
//! `first()` is 20.

use std::{fmt, sync::Arc};

use kvstore_storage::{Position, RecordId};
use kvstore_types::{Revision, Timestamp};

pub(crate) const STORE_SUBDIRS: [&str; 3] = [GAPS, LOG, SNAPSHOTS];
const GAPS: &str = "gaps";
pub(crate) const LOG: &str = "log";
const SNAPSHOTS: &str = "snapshots";
const RECORD_NUMBER_DIGITS: usize = 20;
const STORE_ID_DIGITS: usize = 32;
const CLUSTER_ID_DIGITS: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ArchiveObject {
    pub(crate) store: Arc<str>,
    pub(crate) kind: ObjectKind,
    /// The object's last record. `position` is the store position after that record.
    pub(crate) last: RecordId,
    pub(crate) position: Position,
    /// The upload time, according to the object store's clock. It is not part of the name.
    pub(crate) written: Timestamp,
    /// The size of the object. It is not part of the name.
    pub(crate) bytes: u64,
    /// The number of stored objects that this value represents. It is more than one if `merge.rs`
    /// has merged consecutive log objects in a listing. The path of such a merged value does not
    /// exist in the object store.
    pub(crate) count: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ObjectKind {
    /// Contains the records after `before`. `lowest` holds their first revision and their earliest
    /// timestamp. That timestamp may not be the first record's, because kvstore's clock can move
    /// backward.
    Log {
        before: RecordId,
        lowest: Position,
    },
    /// Marks that the records after `before` were never archived.
    Gap {
        before: RecordId,
    },
    Snapshot {
        taken: Timestamp,
    },
}

/// The result of parsing a path under a store's prefix.
pub(crate) enum ParsedPath {
    Object(ArchiveObject),
    /// The name starts like an object name but cannot be parsed. This is treated as an error,
    /// because skipping the object could hide the newest writes.
    Unparsable,
    /// kvstore did not write the object, so it is ignored.
    Foreign,
}

impl ArchiveObject {
    pub(crate) fn new(
        store: &Arc<str>,
        kind: ObjectKind,
        last: RecordId,
        position: Position,
    ) -> Self {
        Self {
            store: Arc::clone(store),
            kind,
            last,
            position,
            written: Timestamp::ZERO,
            bytes: 0,
            count: 1,
        }
    }

    /// Parses a path relative to the prefix of a store.
    pub(crate) fn parse(store: &Arc<str>, path: &str) -> ParsedPath {
        let Some((subdir, name)) = path.split_once('/') else { return ParsedPath::Foreign };

        // Formatting the object again rejects other spellings of its name, such as uppercase hex.
        if let Some(object) = parse_fields(store, subdir, name)
            && object.to_string() == format!("{store}/{path}")
            && object.is_valid()
        {
            return ParsedPath::Object(object);
        }

        let leading_digits = name.bytes().take_while(u8::is_ascii_digit).count();
        if leading_digits == RECORD_NUMBER_DIGITS {
            ParsedPath::Unparsable
        } else {
            ParsedPath::Foreign
        }
    }

    fn is_valid(&self) -> bool {
        // Callers compute the number of the next record, which must not overflow.
        let has_next_number = self.last.number < u64::MAX;
        let is_ordered = self.before().is_none_or(|before| before.number < self.last.number);
        has_next_number && is_ordered
    }

    /// Returns the record that this object continues from.
    pub(crate) const fn before(&self) -> Option<RecordId> {
        match self.kind {
            ObjectKind::Log { before, .. } | ObjectKind::Gap { before } => Some(before),
            ObjectKind::Snapshot { .. } => None,
        }
    }

    /// Returns the number of the record that directly precedes this log object's records. Snapshots
    /// and gap markers contain no log records, so for them this returns `last.number`.
    pub(crate) const fn starts_after(&self) -> u64 {
        match self.kind {
            ObjectKind::Log { before, .. } => before.number,
            ObjectKind::Gap { .. } | ObjectKind::Snapshot { .. } => self.last.number,
        }
    }

    /// Returns the number of the first record that this object covers.
    pub(crate) const fn first(&self) -> u64 {
        if self.is_log() { self.starts_after() + 1 } else { self.last.number }
    }

    /// Returns the object's first revision and earliest timestamp.
    pub(crate) const fn lowest(&self) -> Position {
        if let ObjectKind::Log { lowest, .. } = self.kind { lowest } else { self.position }
    }

    /// Returns whether `record` is one of this log object's records, or is the last record of this
    /// snapshot or gap marker.
    pub(crate) const fn covers(&self, record: RecordId) -> bool {
        self.last.incarnation == record.incarnation
            && self.first() <= record.number
            && record.number <= self.last.number
    }

    pub(crate) const fn is_log(&self) -> bool {
        matches!(self.kind, ObjectKind::Log { .. })
    }

    pub(crate) const fn is_snapshot(&self) -> bool {
        matches!(self.kind, ObjectKind::Snapshot { .. })
    }

    /// Returns whether this value stands for several stored log objects (see `count`).
    pub(crate) const fn is_merged(&self) -> bool {
        self.count > 1
    }

    /// Returns the creation time, if this is a snapshot.
    pub(crate) const fn taken(&self) -> Option<Timestamp> {
        if let ObjectKind::Snapshot { taken } = self.kind { Some(taken) } else { None }
    }
}

/// Formats the object's path relative to the archive location.
impl fmt::Display for ArchiveObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let store = &self.store;
        let position = format_position(self.position);

        match self.kind {
            ObjectKind::Log { before, lowest } => {
                let range = format_range(before, self.last);
                write!(f, "{store}/{LOG}/{range}-{position}-{}", format_position(lowest))
            }
            ObjectKind::Gap { before } => {
                write!(f, "{store}/{GAPS}/{}-{position}", format_range(before, self.last))
            }
            ObjectKind::Snapshot { taken } => {
                let RecordId { number, incarnation } = self.last;
                let taken = unsigned_micros(taken);
                write!(f, "{store}/{SNAPSHOTS}/{number:020}-{incarnation:016x}-{position}-{taken}")
            }
        }
    }
}

/// Returns a path that sorts directly before all log objects of a store that start at
/// `first_record` or later.
pub(crate) fn log_offset(store: &str, first_record: u64) -> String {
    format!("{store}/{LOG}/{first_record:020}")
}

/// Returns whether a top-level prefix is the name of a store: 32 hex digits, or `cluster-` followed
/// by 8 hex digits.
pub(crate) fn is_store(name: &str) -> bool {
    let (digits, length) = match name.strip_prefix("cluster-") {
        Some(digits) => (digits, CLUSTER_ID_DIGITS),
        None => (name, STORE_ID_DIGITS),
    };
    digits.len() == length && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Formats the range of the records after `before` and up to `last`.
fn format_range(before: RecordId, last: RecordId) -> String {
    let first = before.number + 1;
    format!("{first:020}-{}-{:016x}-{:016x}", last.number, last.incarnation, before.incarnation)
}

fn format_position(position: Position) -> String {
    format!("{}-{}", position.revision.0, unsigned_micros(position.stamp))
}

/// Returns a time as an unsigned number, because a minus sign would look like a field separator.
const fn unsigned_micros(time: Timestamp) -> u64 {
    time.as_micros().cast_unsigned()
}

fn parse_fields(store: &Arc<str>, subdir: &str, name: &str) -> Option<ArchiveObject> {
    let fields: Vec<_> = name.split('-').collect();

    match (subdir, fields.as_slice()) {
        (LOG, [first, last, incarnation, previous, revision, stamp, lowest, earliest]) => {
            let before = parse_record_before(first, previous)?;
            let kind = ObjectKind::Log { before, lowest: parse_position(lowest, earliest)? };
            let last = parse_record(last, incarnation)?;
            Some(ArchiveObject::new(store, kind, last, parse_position(revision, stamp)?))
        }
        (GAPS, [first, last, incarnation, previous, revision, stamp]) => {
            let kind = ObjectKind::Gap { before: parse_record_before(first, previous)? };
            let last = parse_record(last, incarnation)?;
            Some(ArchiveObject::new(store, kind, last, parse_position(revision, stamp)?))
        }
        (SNAPSHOTS, [last, incarnation, revision, stamp, taken]) => {
            let kind = ObjectKind::Snapshot { taken: parse_time(taken)? };
            let last = parse_record(last, incarnation)?;
            Some(ArchiveObject::new(store, kind, last, parse_position(revision, stamp)?))
        }
        _ => None,
    }
}

fn parse_record(number: &str, incarnation: &str) -> Option<RecordId> {
    Some(RecordId {
        number: number.parse().ok()?,
        incarnation: u64::from_str_radix(incarnation, 16).ok()?,
    })
}

/// Returns the ID of the record that precedes the record number `first`.
fn parse_record_before(first: &str, previous_incarnation: &str) -> Option<RecordId> {
    let RecordId { number, incarnation } = parse_record(first, previous_incarnation)?;
    Some(RecordId { number: number.checked_sub(1)?, incarnation })
}

fn parse_position(revision: &str, stamp: &str) -> Option<Position> {
    Some(Position { revision: Revision(revision.parse().ok()?), stamp: parse_time(stamp)? })
}

fn parse_time(micros: &str) -> Option<Timestamp> {
    let micros: u64 = micros.parse().ok()?;
    Some(Timestamp::from_micros(micros.cast_signed()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_and_near_matches_are_not_ignored() {
        let store: Arc<str> = "cluster-0000001f".into();
        let position = Position { revision: Revision(u64::MAX), stamp: Timestamp::from_micros(-1) };
        let (before, last) =
            (RecordId { number: 0, incarnation: 0 }, RecordId { number: 7, incarnation: u64::MAX });
        for kind in [
            ObjectKind::Log { before, lowest: position },
            ObjectKind::Gap { before },
            ObjectKind::Snapshot { taken: Timestamp::from_micros(5) },
        ] {
            let object = ArchiveObject::new(&store, kind, last, position);
            let path = object.to_string().split_off(store.len() + 1);
            assert!(
                matches!(ArchiveObject::parse(&store, &path), ParsedPath::Object(read) if read == object),
                "{path}"
            );
            for other in [
                format!("{path}-1"),
                format!("{path} (copy)"),
                path.replace("-ffff", "-FFFF"),
                format!("new{path}"),
            ] {
                assert!(
                    matches!(ArchiveObject::parse(&store, &other), ParsedPath::Unparsable),
                    "{other}"
                );
            }
        }
        for path in ["README", "log/Thumbs.db", "log/123"] {
            assert!(matches!(ArchiveObject::parse(&store, path), ParsedPath::Foreign), "{path}");
        }
    }
}
