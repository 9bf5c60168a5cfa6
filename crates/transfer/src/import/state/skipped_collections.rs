//! Decides what `--skip-invalid` does with the lines of a collection. If the server rejects one
//! line, the whole collection is skipped, because it would otherwise have a gap.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::import::record::append::AppendRequest;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SkippedCollections {
    /// The key of the latest line with `replace`.
    replaced: Option<String>,
    skipped: BTreeSet<String>,
}

/// How to send one line of a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AppendPlan {
    /// An earlier line was rejected, so this one is not sent.
    Omit,
    /// This import replaces the key, so it may delete the elements that it has stored there.
    Skippable,
    /// The key may have elements from before the import, so a rejection stops the import.
    Required,
}

impl SkippedCollections {
    /// Call this or [`Self::plan`] for each line, in the order of the input. A line that replaces
    /// its key starts a new collection, so the key is no longer skipped.
    pub(crate) fn record_line(&mut self, request: &AppendRequest) {
        if request.options.replace {
            let key = request.key.as_str();
            self.skipped.remove(key);
            self.replaced = Some(key.to_owned());
        }
    }

    /// Records a line, and returns how to send it.
    pub(crate) fn plan(&mut self, request: &AppendRequest) -> AppendPlan {
        self.record_line(request);

        let key = request.key.as_str();
        if self.skipped.contains(key) {
            AppendPlan::Omit
        } else if self.replaced.as_deref() == Some(key) {
            AppendPlan::Skippable
        } else {
            AppendPlan::Required
        }
    }

    pub(crate) fn skip(&mut self, request: &AppendRequest) {
        self.skipped.insert(request.key.as_str().to_owned());
    }
}
