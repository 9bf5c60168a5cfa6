//! `DataLosses`: what entries had that is not kept. Each kind is counted, and told once, with the
//! first keys.

use std::collections::BTreeMap;

use kvstore_types::Key;

use super::key_display::display_key;
use crate::{limits::IMPORT_LOSSES_SHOWN_MAX, wording};

/// Why a time to live is not the one that was given.
pub(super) const TTL_CLAMPED: &str =
    "had a time to live of more than ten years, and got ten years, the longest";
/// A newer server has exported the entry.
pub(super) const UNKNOWN_FIELDS: &str =
    "had members that this version does not know, which are not kept";

/// Kinds of losses, each with the count of its entries and the first keys.
#[derive(Debug, Default)]
pub(super) struct DataLosses(BTreeMap<&'static str, (u64, Vec<String>)>);

impl DataLosses {
    /// An entry is stored without something that it had.
    pub(super) fn add(&mut self, kind: &'static str, key: &Key) {
        let (count, keys) = self.0.entry(kind).or_default();
        *count += 1;
        if keys.len() < IMPORT_LOSSES_SHOWN_MAX {
            keys.push(display_key(key.as_bytes()));
        }
    }

    /// A sentence for each kind.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(kind, (count, keys))| {
            let more = count - keys.len() as u64;
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            format!("{} {kind}: {}{more}", wording::entries(*count), keys.join(", "))
        })
    }
}
