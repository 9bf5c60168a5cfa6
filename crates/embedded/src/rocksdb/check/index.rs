//! Checks the expiry index. Each index record must match a current entry, and each entry with a TTL
//! must be indexed.

use kvstore_types::Key;

use super::{IntegrityCheck, OwningEntry, read_options};
use crate::{
    rocksdb::column_families::{ENTRIES, EXPIRY},
    tables::layout::{EntryRecord, ValuePlacement, decode_expiry, expiry_key, parse_expiry_key},
};

impl IntegrityCheck<'_> {
    pub(super) fn expiry(&mut self) {
        let mut matched = 0;
        self.walk(EXPIRY, &mut |check, key, value| {
            matched += u64::from(check.check_index_record(key, value))
        });

        if matched < self.expiring {
            self.walk_again(ENTRIES, &mut |check, key, stored| check.check_is_indexed(key, stored));
        }
    }

    /// Checks one index record, and returns whether it matches a current entry.
    fn check_index_record(&mut self, stored_key: &[u8], value: &[u8]) -> bool {
        let (at, revision, key) = match parse_expiry_key(stored_key) {
            Ok(parsed) => parsed,
            Err(error) => {
                self.finding(
                    EXPIRY,
                    Some(stored_key),
                    format!("its key is not that of an expiry: {error}"),
                );
                return false;
            }
        };

        let placement = decode_expiry(value);
        if let Err(error) = &placement
            && !(self.is_format_1 && value.is_empty())
        {
            self.finding(EXPIRY, Some(key.as_bytes()), error.to_string());
        }
        match self.owning_entry(&key) {
            OwningEntry::Unreadable => false,
            OwningEntry::Found(header)
                if header.revision == revision && header.expires_at == Some(at) =>
            {
                if placement
                    .is_ok_and(|placement| placement != ValuePlacement::of(header.value_len))
                {
                    self.finding(
                        EXPIRY,
                        Some(key.as_bytes()),
                        "the index says wrongly where the entry's value lies",
                    );
                }
                true
            }
            OwningEntry::Found(header) => {
                let message = format!(
                    "the index has revision {revision}, expiring at {}; the entry has revision {} \
                     and {}",
                    at.as_micros(),
                    header.revision,
                    header.expires_at.map_or("does not expire".to_owned(), |at| format!(
                        "expires at {}",
                        at.as_micros()
                    ))
                );
                self.finding(EXPIRY, Some(key.as_bytes()), message);
                false
            }
            OwningEntry::Missing => {
                self.finding(
                    EXPIRY,
                    Some(key.as_bytes()),
                    format!("the index names an entry of revision {revision} that is not there"),
                );
                false
            }
        }
    }

    fn check_is_indexed(&mut self, key: &[u8], stored: &[u8]) {
        let (Ok(name), Ok(EntryRecord { header, .. })) =
            (Key::from_stored(key), EntryRecord::decode(stored))
        else {
            return;
        };
        let (Some(at), Some(index)) = (header.expires_at, self.column_family(EXPIRY)) else {
            return;
        };
        if let Ok(None) = self.db.get_pinned_cf_opt(
            index,
            expiry_key(&name, header.revision, at),
            &read_options(),
        ) {
            let message = format!(
                "it expires at {}, and the index by expiry does not name it",
                at.as_micros()
            );
            self.finding(ENTRIES, Some(key), message);
        }
    }
}
