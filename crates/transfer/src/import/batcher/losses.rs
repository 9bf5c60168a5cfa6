//! Tracks data that a transfer could not preserve. Each kind of loss is counted and reported once,
//! with the first few affected keys.

use std::collections::BTreeMap;

use kvstore_types::Key;

use crate::{import::record::display::display_key, limits::IMPORT_LOSSES_SHOWN_MAX};

/// The warning for an expiry time that was reduced to the maximum.
pub(crate) const TTL_CLAMPED: &str =
    "had an expiry time after 9999-01-01, and will expire on that day";

/// The warning for a row that loses nothing by repeating a key.
pub(super) const SAME_ROW: &str = "occurred again with the same contents, and counted once";

/// The number of affected entries and the first few keys, for each kind of loss.
#[derive(Debug, Default)]
pub(crate) struct DataLosses(BTreeMap<&'static str, Occurrences>);

impl DataLosses {
    /// Records a loss for an entry.
    pub(crate) fn add(&mut self, kind: &'static str, key: &Key) {
        self.0.entry(kind).or_default().add(|| display_key(key.as_bytes()));
    }

    /// Returns one warning for each kind of loss.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(kind, keys)| {
            format!("{} {kind}: {}", kvstore_text::entries(keys.count), keys.list())
        })
    }
}

/// Counts the occurrences of a warning, and keeps the first few as examples.
#[derive(Debug, Default)]
pub(crate) struct Occurrences {
    pub(crate) count: u64,
    examples: Vec<String>,
}

impl Occurrences {
    pub(crate) fn add(&mut self, example: impl FnOnce() -> String) {
        self.count += 1;
        if self.examples.len() < IMPORT_LOSSES_SHOWN_MAX {
            self.examples.push(example());
        }
    }

    /// Lists the examples, followed by the number of other occurrences.
    pub(crate) fn list(&self) -> String {
        let examples = self.examples.join(", ");
        match self.count - self.examples.len() as u64 {
            0 => examples,
            more => format!("{examples} and {more} more"),
        }
    }
}
