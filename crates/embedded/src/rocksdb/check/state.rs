//! The state and the helpers that all steps of the integrity check share.
//!
//! An *out-of-line* value is stored in a record apart from its entry, so the two must come in
//! pairs. The check counts the entries that need such a value, and looks up the entry of each value
//! that it finds. Only if the counts differ does it also look up the value of each entry, so an
//! intact store is read just once.

use kvstore_storage::{CheckFinding, CheckObserver, CheckProgress, CheckSummary, Position};
use kvstore_types::{Header, Key, Revision, Timestamp};
use rocksdb::{ColumnFamily, DB, ReadOptions};

use crate::{
    rocksdb::{column_families::ENTRIES, format_1},
    tables::entry_record::EntryRecord,
};

pub(super) struct IntegrityCheck<'a> {
    pub(super) db: &'a DB,
    pub(super) observer: &'a mut dyn CheckObserver,
    pub(super) summary: CheckSummary,
    pub(super) progress: CheckProgress,
    /// No stored revision or timestamp may exceed this position.
    pub(super) limit: Position,
    /// The number of entries with an out-of-line value.
    pub(super) out_of_line: u64,
    /// The number of entries with a TTL.
    pub(super) expiring: u64,
    /// In the first data format, index records may have empty values.
    pub(super) is_format_1: bool,
}

/// The result of looking up the entry that a value or index record belongs to.
pub(super) enum OwningEntry {
    Found(Header),
    Missing,
    /// The entry is unreadable, which the entry check has already reported.
    Unreadable,
}

impl<'a> IntegrityCheck<'a> {
    pub(super) fn new(db: &'a DB, observer: &'a mut dyn CheckObserver) -> Self {
        Self {
            db,
            observer,
            summary: CheckSummary::default(),
            progress: CheckProgress::default(),
            // Nothing exceeds this limit, which stays in place if the stored position is unusable.
            limit: Position {
                revision: Revision(u64::MAX),
                stamp: Timestamp::from_micros(i64::MAX),
            },
            out_of_line: 0,
            expiring: 0,
            // If this read fails, the position check reports the problem.
            is_format_1: format_1::is_format_1(db).unwrap_or_default(),
        }
    }

    pub(super) fn finding(
        &mut self,
        location: &str,
        key: Option<&[u8]>,
        message: impl Into<String>,
    ) {
        self.summary.findings += 1;
        self.observer.finding(CheckFinding {
            location: location.into(),
            key: key.map(<[u8]>::to_vec),
            description: message.into(),
        });
    }

    pub(super) fn column_family(&self, name: &'static str) -> Option<&'a ColumnFamily> {
        self.db.cf_handle(name)
    }

    pub(super) fn owning_entry(&self, key: &Key) -> OwningEntry {
        let Some(entries) = self.column_family(ENTRIES) else { return OwningEntry::Unreadable };
        match self.db.get_pinned_cf_opt(entries, key, &read_options()) {
            Ok(None) => OwningEntry::Missing,
            Ok(Some(stored)) => EntryRecord::decode(&stored)
                .map_or(OwningEntry::Unreadable, |record| OwningEntry::Found(record.header)),
            Err(_) => OwningEntry::Unreadable,
        }
    }

    pub(super) fn check_revision(&mut self, location: &str, key: &[u8], revision: Revision) {
        let last = self.limit.revision;
        if revision > last || revision == Revision(0) {
            let message =
                format!("it has revision {revision}; the store has given those from 1 to {last}");
            self.finding(location, Some(key), message);
        }
    }
}

pub(super) fn read_options() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_verify_checksums(true);
    options
}
