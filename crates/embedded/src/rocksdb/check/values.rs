//! Checks out-of-line values. Each value must belong to an entry with the same revision and length,
//! and no entry's value may be missing.

use kvstore_types::Key;

use super::{IntegrityCheck, OwningEntry, read_options};
use crate::{
    rocksdb::column_families::{ENTRIES, VALUES},
    tables::layout::{EntryRecord, ValuePlacement, parse_value_key, value_key},
};

impl IntegrityCheck<'_> {
    pub(super) fn values(&mut self) {
        let mut matched = 0;
        self.walk(VALUES, &mut |check, key, value| matched += u64::from(check.value(key, value)));
        // Values and entries correspond one to one, so equal counts mean that no value is missing.
        if matched < self.out_of_line {
            self.walk_again(ENTRIES, &mut |check, key, stored| {
                check.check_value_exists(key, stored)
            });
        }
    }

    /// Checks one value, and returns whether it belongs to an entry.
    fn value(&mut self, stored_key: &[u8], value: &[u8]) -> bool {
        let (key, revision) = match parse_value_key(stored_key) {
            Ok(parsed) => parsed,
            Err(error) => {
                self.finding(
                    VALUES,
                    Some(stored_key),
                    format!("its key is not that of a value: {error}"),
                );
                return false;
            }
        };
        let key_bytes = Some(key.as_bytes());
        match self.owning_entry(&key) {
            OwningEntry::Unreadable => false,
            OwningEntry::Missing => {
                self.finding(
                    VALUES,
                    key_bytes,
                    format!("a value of revision {revision} belongs to no entry"),
                );
                false
            }
            OwningEntry::Found(header)
                if header.revision != revision
                    || ValuePlacement::of(header.value_len) == ValuePlacement::Inline =>
            {
                let message = format!(
                    "a value of revision {revision} belongs to no entry: the key has revision {}",
                    header.revision
                );
                self.finding(VALUES, key_bytes, message);
                false
            }
            OwningEntry::Found(header) => {
                if header.value_len != value.len() as u64 {
                    let message = format!(
                        "the value has {} bytes, and its entry says {}",
                        value.len(),
                        header.value_len
                    );
                    self.finding(VALUES, key_bytes, message);
                }
                true
            }
        }
    }

    fn check_value_exists(&mut self, key: &[u8], stored: &[u8]) {
        let (Ok(name), Ok(EntryRecord { header, inline: None, .. })) =
            (Key::from_stored(key), EntryRecord::decode(stored))
        else {
            return;
        };
        let Some(values) = self.column_family(VALUES) else { return };

        // An unreadable value has already been reported.
        if let Ok(None) =
            self.db.get_pinned_cf_opt(values, value_key(&name, header.revision), &read_options())
        {
            let message = format!(
                "its value of {} bytes, revision {}, is missing",
                header.value_len, header.revision
            );
            self.finding(ENTRIES, Some(key), message);
        }
    }
}
