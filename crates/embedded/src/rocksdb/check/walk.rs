//! Iterates over every record of a column family. After a corrupt SST file, iteration resumes at
//! the start key of the next file. This also skips any records of other files in the same key
//! range.

use rocksdb::DBRawIterator;

use super::state::{IntegrityCheck, read_options};

type RowVisitor<'v, 'a> = &'v mut dyn FnMut(&mut IntegrityCheck<'a>, &[u8], &[u8]);

/// An error that interrupted the iteration.
struct ReadFailure {
    /// The last key that was visited or sought, or `None` if the first read failed.
    after: Option<Vec<u8>>,
    error: String,
}

impl<'a> IntegrityCheck<'a> {
    /// Visits and counts each record in order, and reports unreadable ranges.
    pub(super) fn walk(&mut self, column_family: &'static str, visit: RowVisitor<'_, 'a>) {
        let mut read_errors = Vec::new();
        self.for_each_record(column_family, &mut read_errors, &mut |check, key, value| {
            check.summary.items += 1;
            check.summary.bytes += (key.len() + value.len()) as u64;
            check.progress.items = check.summary.items;
            check.progress.bytes = check.summary.bytes;
            check.observer.progress(check.progress);
            visit(check, key, value);
        });

        for ReadFailure { after, error } in read_errors {
            let key = after.as_deref().filter(|after| !after.is_empty());
            let extent = if key.is_some() {
                "records after this one can't be read"
            } else {
                "its first records can't be read"
            };
            self.finding(column_family, key, format!("{extent}: {error}"));
        }
    }

    /// Visits each record again, without counting it or reporting unreadable ranges a second time.
    pub(super) fn walk_again(&mut self, column_family: &'static str, visit: RowVisitor<'_, 'a>) {
        self.for_each_record(column_family, &mut Vec::new(), visit);
    }

    fn for_each_record(
        &mut self,
        column_family: &'static str,
        read_errors: &mut Vec<ReadFailure>,
        visit: RowVisitor<'_, 'a>,
    ) {
        let file_start_keys = self.file_start_keys(column_family);
        let Some(mut records) = self.iterator(column_family) else { return };
        records.seek_to_first();

        let mut last_key: Option<Vec<u8>> = None;
        loop {
            while let Some((key, value)) = records.item() {
                if self.observer.is_cancelled() {
                    return;
                }
                visit(self, key, value);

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

    pub(super) fn iterator(&self, column_family: &'static str) -> Option<DBRawIterator<'a>> {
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
}
