//! Collects and counts the anomalies that the checks find in a change feed.

use std::collections::HashSet;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FindingKind {
    Missed,
    Repeated,
    Reordered,
    /// The changes of a batch were not adjacent in one page.
    Split,
    /// No applied request made the change.
    Unexpected,
}

#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) list: Vec<(FindingKind, String)>,
    /// The keys that the findings refer to.
    keys: HashSet<String>,
}

impl Findings {
    pub(super) fn add(&mut self, kind: FindingKind, key: &str, detail: &str) {
        self.list.push((kind, format!("{kind:?}: {key}: {detail}")));
        self.keys.insert(key.to_owned());
    }

    pub(super) fn has_key(&self, key: &str) -> bool {
        self.keys.contains(key)
    }

    /// Adds the findings of another watcher, each with `label` in front.
    pub(super) fn append(&mut self, label: &str, other: Findings) {
        self.list
            .extend(other.list.into_iter().map(|(kind, text)| (kind, format!("{label}: {text}"))));
    }

    /// Formats the counts for the report.
    pub(super) fn summary(&self) -> String {
        let count = |wanted| self.list.iter().filter(|(kind, _)| *kind == wanted).count();
        format!(
            "{} missed, {} repeated, {} reordered, {} unexpected, {} batches split",
            count(FindingKind::Missed),
            count(FindingKind::Repeated),
            count(FindingKind::Reordered),
            count(FindingKind::Unexpected),
            count(FindingKind::Split)
        )
    }
}
