//! Counts each collection of an import as one entry, although it can have many append lines.

use kvstore_types::Key;

use crate::import::{
    record::{append::AppendRequest, field_ttls::FieldTtls},
    state::ImportTotals,
};

#[derive(Default)]
pub(super) struct CollectionCounter {
    /// The key of the last append line, unless its collection has ended.
    current_key: Option<Key>,
    /// Whether that collection is a hash whose fields have all expired so far.
    has_only_expired_fields: bool,
}

impl CollectionCounter {
    /// Returns whether a line starts a collection. `batch_start` is the offset in the input up to
    /// which batches have been sent, in this run or in an interrupted one.
    pub(super) fn is_first_line(&self, request: &AppendRequest, batch_start: u64) -> bool {
        if let Some(current_key) = &self.current_key {
            return *current_key != request.key;
        }

        // A resumed import may continue a collection that the interrupted run has counted.
        let may_be_continuation = batch_start > 0 && !request.options.replace;
        !may_be_continuation
    }

    /// Counts a collection as stored or expired.
    pub(super) fn count_first_line(&mut self, request: &AppendRequest, totals: &mut ImportTotals) {
        self.current_key = Some(request.key.clone());
        self.has_only_expired_fields = request.field_ttls == FieldTtls::AllExpired;

        if has_live_elements(request) {
            totals.entries += 1;
        } else {
            totals.expired += 1;
        }
    }

    /// Corrects the totals if a hash that was counted as expired turns out to have a live field.
    pub(super) fn count_later_line(&mut self, request: &AppendRequest, totals: &mut ImportTotals) {
        self.current_key = Some(request.key.clone());

        if self.has_only_expired_fields && has_live_elements(request) {
            self.has_only_expired_fields = false;
            totals.expired -= 1;
            totals.entries += 1;
        }
    }

    /// Continues the collection at which another counter has stopped.
    pub(super) fn continue_after(&mut self, earlier: Self) {
        self.current_key = earlier.current_key;
    }

    pub(super) fn end_collection(&mut self) {
        self.current_key = None;
    }
}

fn has_live_elements(request: &AppendRequest) -> bool {
    !request.has_expired && request.field_ttls != FieldTtls::AllExpired
}
