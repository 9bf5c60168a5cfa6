//! Checks out-of-line values. Each value must belong to an entry with the same revision and length,
//! and no entry's value may be missing.

use kvstore_types::Key;

use super::state::{IntegrityCheck, OwningEntry, read_options};
use crate::{
    rocksdb::column_families::{ENTRIES, VALUES},
    tables::{
        entry_record::{EntryRecord, ValuePlacement},
        layout::{parse_value_key, value_key},
    },
};

impl IntegrityCheck<'_> {
    pub(super) fn check_values(&mut self) {
        let mut matched = 0;
        self.walk(VALUES, &mut |check, key, value| {
            if check.check_value(key, value) {
                matched += 1;
            }
        });

        // Values and entries correspond one to one, so equal counts mean that no value is missing.
        if matched < self.out_of_line {
            self.walk_again(ENTRIES, &mut |check, key, stored| {
                check.check_value_exists(key, stored)
            });
        }
    }

    /// Checks one value, and returns whether it belongs to an entry.
    fn check_value(&mut self, stored_key: &[u8], value: &[u8]) -> bool {
        let (key, revision) = match parse_value_key(stored_key) {
            Ok(parsed) => parsed,
            Err(error) => {
                let message = format!("its key is not that of a value: {error}");
                self.finding(VALUES, Some(stored_key), message);
                return false;
            }
        };
        let key_bytes = Some(key.as_bytes());

        let header = match self.owning_entry(&key) {
            OwningEntry::Found(header) => header,
            OwningEntry::Unreadable => return false,
            OwningEntry::Missing => {
                let message = format!("a value of revision {revision} belongs to no entry");
                self.finding(VALUES, key_bytes, message);
                return false;
            }
        };

        let is_inline = ValuePlacement::of(header.value_len) == ValuePlacement::Inline;
        if header.revision != revision || is_inline {
            let message = format!(
                "a value of revision {revision} belongs to no entry: the key has revision {}",
                header.revision
            );
            self.finding(VALUES, key_bytes, message);
            return false;
        }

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

    fn check_value_exists(&mut self, key: &[u8], stored: &[u8]) {
        // An invalid key or record has already been reported.
        let Ok(name) = Key::from_stored(key) else { return };
        let Ok(EntryRecord { header, inline: None, .. }) = EntryRecord::decode(stored) else {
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
