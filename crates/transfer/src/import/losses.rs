//! Tracks data that a transfer could not preserve. Each kind of loss is counted and reported once,
//! with the first few affected keys.

use std::collections::BTreeMap;

use kvstore_types::Key;

use super::key_display::display_key;
use crate::limits::IMPORT_LOSSES_SHOWN_MAX;

/// The warning for an expiry time that was reduced to the maximum.
pub(super) const TTL_CLAMPED: &str =
    "had an expiry time after 9999-01-01, and will expire on that day";
/// The warning for an entry that was exported by a newer server.
pub(super) const UNKNOWN_FIELDS: &str = "had fields unknown to this version, which were dropped";
/// The warning for a row that overwrites an earlier row with the same key.
pub(super) const KEY_REPLACED: &str = "replaced an earlier row with the same key";
/// The warning for a row that repeats a key without overwriting the earlier row. This happens if
/// the later row has expired, or if the import restores metadata.
pub(super) const KEY_REPEATED: &str = "repeated the key of an earlier row";

/// The number of affected entries and the first few keys, for each kind of loss.
#[derive(Debug, Default)]
pub(crate) struct DataLosses(BTreeMap<&'static str, (u64, Vec<String>)>);

impl DataLosses {
    /// Records a loss for an entry.
    pub(crate) fn add(&mut self, kind: &'static str, key: &Key) {
        let (count, keys) = self.0.entry(kind).or_default();
        *count += 1;
        if keys.len() < IMPORT_LOSSES_SHOWN_MAX {
            keys.push(display_key(key.as_bytes()));
        }
    }

    /// Returns one warning for each kind of loss.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(kind, (count, keys))| {
            let more = count - keys.len() as u64;
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            format!("{} {kind}: {}{more}", kvstore_text::entries(*count), keys.join(", "))
        })
    }
}
