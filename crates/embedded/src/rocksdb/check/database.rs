//! Reads the database that is being checked, with checksums verified.
//!
//! A walk visits every record of a column family. After a corrupt SST file, it resumes at the start
//! key of the next file. This also skips any records of other files in the same key range.

use kvstore_types::{Header, Key};
use rocksdb::{ColumnFamily, DB, DBPinnableSlice, DBRawIterator, ReadOptions};

use super::report::CheckReport;
use crate::{
    rocksdb::{column_families::ENTRIES, format_1::Format1Inspection},
    tables::entry_record::EntryRecord,
};

pub(super) struct CheckedDatabase<'a> {
    db: &'a DB,
    format_1: &'a Format1Inspection,
}

pub(super) enum StoredRow<'a> {
    Present(DBPinnableSlice<'a>),
    Missing,
}

/// The result of looking up the entry that a value or index record belongs to.
pub(super) enum OwningEntry {
    Found(Header),
    Missing,
    /// The entry is unreadable, which the entry check has already reported.
    Unreadable,
}

type RowVisitor<'v> = &'v mut dyn FnMut(&mut CheckReport<'_>, &[u8], &[u8]);

/// An error that interrupted the iteration.
struct ReadFailure {
    /// The last key that was visited or sought, or `None` if the first read failed.
    after: Option<Vec<u8>>,
    error: String,
}

impl<'a> CheckedDatabase<'a> {
    pub(super) const fn new(db: &'a DB, format_1: &'a Format1Inspection) -> Self {
        Self { db, format_1 }
    }

    /// Returns whether this value of an index row is only filled in at the next startup.
    pub(super) const fn awaits_migration(&self, value: &[u8]) -> bool {
        self.format_1.awaits_migration(value)
    }

    /// Looks up a row. Returns `None` if it cannot be read, which the walk over its column family
    /// reports.
    pub(super) fn get(
        &self,
        column_family: &'static str,
        key: impl AsRef<[u8]>,
    ) -> Option<StoredRow<'a>> {
        let family = self.column_family(column_family)?;
        match self.db.get_pinned_cf_opt(family, key, &read_options()).ok()? {
            Some(value) => Some(StoredRow::Present(value)),
            None => Some(StoredRow::Missing),
        }
    }

    /// Returns whether a row is known to be missing, as opposed to present or unreadable.
    pub(super) fn lacks(&self, column_family: &'static str, key: impl AsRef<[u8]>) -> bool {
        matches!(self.get(column_family, key), Some(StoredRow::Missing))
    }

    pub(super) fn owning_entry(&self, key: &Key) -> OwningEntry {
        match self.get(ENTRIES, key) {
            Some(StoredRow::Missing) => OwningEntry::Missing,
            Some(StoredRow::Present(stored)) => EntryRecord::decode(&stored)
                .map_or(OwningEntry::Unreadable, |record| OwningEntry::Found(record.header)),
            None => OwningEntry::Unreadable,
        }
    }

    pub(super) fn has_entries(&self) -> bool {
        let Some(mut entries) = self.iterator(ENTRIES) else { return false };
        entries.seek_to_first();
        entries.valid()
    }

    /// Visits and counts each record in order, and reports unreadable ranges.
    pub(super) fn walk(
        &self,
        report: &mut CheckReport<'_>,
        column_family: &'static str,
        visit: RowVisitor<'_>,
    ) {
        let mut read_errors = Vec::new();
        self.for_each_record(report, column_family, &mut read_errors, &mut |report, key, value| {
            report.count(key.len() + value.len());
            report.show_progress();
            visit(report, key, value);
        });

        for ReadFailure { after, error } in read_errors {
            let key = after.as_deref().filter(|after| !after.is_empty());
            let extent = if key.is_some() {
                "records after this one can't be read"
            } else {
                "its first records can't be read"
            };
            report.finding(column_family, key, format!("{extent}: {error}"));
        }
    }

    /// Visits each record again, without counting it or reporting unreadable ranges a second time.
    pub(super) fn walk_again(
        &self,
        report: &mut CheckReport<'_>,
        column_family: &'static str,
        visit: RowVisitor<'_>,
    ) {
        self.for_each_record(report, column_family, &mut Vec::new(), visit);
    }

    fn for_each_record(
        &self,
        report: &mut CheckReport<'_>,
        column_family: &'static str,
        read_errors: &mut Vec<ReadFailure>,
        visit: RowVisitor<'_>,
    ) {
        let file_start_keys = self.file_start_keys(column_family);
        let Some(mut records) = self.iterator(column_family) else { return };
        records.seek_to_first();

        let mut last_key: Option<Vec<u8>> = None;
        loop {
            while let Some((key, value)) = records.item() {
                if report.is_cancelled() {
                    return;
                }
                visit(report, key, value);

                // Reuse the buffer, to avoid an allocation for each record.
                let buffer = last_key.get_or_insert_default();
                buffer.clear();
                buffer.extend_from_slice(key);
                records.next();
            }

            let Err(error) = records.status() else { return };
            read_errors.push(ReadFailure { after: last_key.clone(), error: error.to_string() });

            // Resume at an SST file that starts later, because its records may still be readable.
            let resume_key = match &last_key {
                Some(last_key) => file_start_keys.iter().find(|start| *start > last_key),
                // The very first read failed, so continue with the second file.
                None => file_start_keys.get(1),
            };
            let Some(resume_key) = resume_key else { return };
            last_key = Some(resume_key.clone());
            records.seek(resume_key);
        }
    }

    fn iterator(&self, column_family: &'static str) -> Option<DBRawIterator<'a>> {
        let mut options = read_options();
        // Each record is visited only once, so keep the cache for lookups.
        options.fill_cache(false);
        options.set_readahead_size(2 << 20);
        Some(self.db.raw_iterator_cf_opt(self.column_family(column_family)?, options))
    }

    /// Returns the distinct start keys of the column family's SST files, in order.
    fn file_start_keys(&self, column_family: &str) -> Vec<Vec<u8>> {
        let files = self.db.live_files().unwrap_or_default().into_iter();
        let mut file_start_keys: Vec<_> = files
            .filter(|file| file.column_family_name == column_family)
            .filter_map(|file| file.start_key)
            .collect();

        file_start_keys.sort();
        file_start_keys.dedup();
        file_start_keys
    }

    fn column_family(&self, name: &'static str) -> Option<&'a ColumnFamily> {
        self.db.cf_handle(name)
    }
}

fn read_options() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_verify_checksums(true);
    options
}
