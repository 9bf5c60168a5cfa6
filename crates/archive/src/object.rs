//! Formats and parses the names of log objects, snapshot manifests and gap markers, without any
//! I/O. The names contain everything needed to plan a restore, so planning only requires a listing.
//!
//! ```text
//! log/<first record>-<last record>-<incarnation>-<previous incarnation>-<last revision>-<last time>-<first revision>-<earliest time>
//! gaps/<first record>-<last record>-<incarnation>-<previous incarnation>-<last revision>-<last time>
//! snapshots/<record>-<incarnation>-<revision>-<time>-<creation time>
//! ```
//!
//! `<previous incarnation>` is the incarnation that wrote the record directly before
//! `<first record>`. The first number in a name has 20 digits, incarnations have 16 hex digits, and
//! times are microseconds since the Unix epoch.

use std::{fmt, sync::Arc};

use kvstore_storage::{Position, RecordId};
use kvstore_types::{Revision, Timestamp};

pub(crate) const STORE_SUBDIRS: [&str; 3] = [GAPS, LOG, SNAPSHOTS];
const GAPS: &str = "gaps";
pub(crate) const LOG: &str = "log";
const SNAPSHOTS: &str = "snapshots";
const RECORD_NUMBER_DIGITS: usize = 20;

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
        match parse_fields(store, subdir, name) {
            Some(object)
                if object.to_string() == format!("{store}/{path}") && object.is_valid() =>
            {
                ParsedPath::Object(object)
            }
            _ if name.bytes().take_while(u8::is_ascii_digit).count() == RECORD_NUMBER_DIGITS => {
                ParsedPath::Unparsable
            }
            _ => ParsedPath::Foreign,
        }
    }

    fn is_valid(&self) -> bool {
        self.last.number < u64::MAX
            && self.before().is_none_or(|before| before.number < self.last.number)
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

    /// Returns the creation time, if this is a snapshot.
    pub(crate) const fn taken(&self) -> Option<Timestamp> {
        if let ObjectKind::Snapshot { taken } = self.kind { Some(taken) } else { None }
    }
}

/// Formats the object's path relative to the archive location.
impl fmt::Display for ArchiveObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (store, RecordId { number, incarnation: incarnation_id }) = (&self.store, self.last);
        let micros = |time: Timestamp| time.as_micros().cast_unsigned();
        let text =
            |position: Position| format!("{}-{}", position.revision.0, micros(position.stamp));
        let range = |before: RecordId| {
            format!(
                "{:020}-{number}-{incarnation_id:016x}-{:016x}-{}",
                before.number + 1,
                before.incarnation,
                text(self.position)
            )
        };
        match self.kind {
            ObjectKind::Log { before, lowest } => {
                write!(f, "{store}/{LOG}/{}-{}", range(before), text(lowest))
            }
            ObjectKind::Gap { before } => write!(f, "{store}/{GAPS}/{}", range(before)),
            ObjectKind::Snapshot { taken } => write!(
                f,
                "{store}/{SNAPSHOTS}/{number:020}-{incarnation_id:016x}-{}-{}",
                text(self.position),
                micros(taken)
            ),
        }
    }
}

fn parse_fields(store: &Arc<str>, subdir: &str, name: &str) -> Option<ArchiveObject> {
    let id = |number: &str, incarnation_id: &str| {
        Some(RecordId {
            number: number.parse().ok()?,
            incarnation: u64::from_str_radix(incarnation_id, 16).ok()?,
        })
    };
    let before = |first: &str, incarnation_id: &str| {
        id(first, incarnation_id)
            .and_then(|id| Some(RecordId { number: id.number.checked_sub(1)?, ..id }))
    };
    let time =
        |micros: &str| Some(Timestamp::from_micros(micros.parse::<u64>().ok()?.cast_signed()));
    let position = |revision: &str, stamp: &str| {
        Some(Position { revision: Revision(revision.parse().ok()?), stamp: time(stamp)? })
    };
    let (kind, last, position) = match (subdir, &name.split('-').collect::<Vec<_>>()[..]) {
        (
            LOG,
            [first, last, incarnation_id, previous_incarnation, revision, stamp, lowest, earliest],
        ) => (
            ObjectKind::Log {
                before: before(first, previous_incarnation)?,
                lowest: position(lowest, earliest)?,
            },
            id(last, incarnation_id)?,
            position(revision, stamp)?,
        ),
        (GAPS, [first, last, incarnation_id, previous_incarnation, revision, stamp]) => (
            ObjectKind::Gap { before: before(first, previous_incarnation)? },
            id(last, incarnation_id)?,
            position(revision, stamp)?,
        ),
        (SNAPSHOTS, [last, incarnation_id, revision, stamp, taken]) => (
            ObjectKind::Snapshot { taken: time(taken)? },
            id(last, incarnation_id)?,
            position(revision, stamp)?,
        ),
        _ => return None,
    };
    Some(ArchiveObject::new(store, kind, last, position))
}

/// Returns a path that sorts directly before all log objects of a store that start at
/// `first_record` or later.
pub(crate) fn log_offset(store: &str, first_record: u64) -> String {
    format!("{store}/{LOG}/{first_record:020}")
}

/// Returns whether a top-level prefix is the name of a store: 32 hex digits, or `cluster-` followed
/// by 8 hex digits.
pub(crate) fn is_store(name: &str) -> bool {
    let (digits, length) = name.strip_prefix("cluster-").map_or((name, 32), |digits| (digits, 8));
    digits.len() == length && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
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
