//! Compares the timing of two histories, which are timelines of revisions in the same archive. A
//! restore uses this to decide whether the user must choose between them.

use kvstore_types::Timestamp;

use super::ArchivedHistory;
use crate::{limits::DAY, time::minus};

impl ArchivedHistory<'_> {
    /// Returns whether it is unclear which of the two histories is the current one. The last upload
    /// to `older` must not be later than the last upload to `self`.
    pub(crate) fn conflicts_with(&self, older: &Self) -> bool {
        // Copying an archive assigns new upload times in arbitrary order. `self` therefore only
        // counts as newer if kvstore's clock agrees with the upload times.
        self.is_concurrent_with(older)
            || older.last_activity > self.last_activity
            || self.resumed_after(older)
    }

    /// Returns whether the histories were written concurrently, and their last uploads are less
    /// than a day apart.
    pub(crate) fn is_concurrent_with(&self, other: &Self) -> bool {
        let (earlier, later) =
            if self.written <= other.written { (self, other) } else { (other, self) };

        let have_overlapped = earlier.written > later.diverged_at(earlier);
        let are_within_a_day = earlier.written > minus(later.written, DAY);
        have_overlapped && are_within_a_day
    }

    /// Detects this sequence: the server of this history stopped uploading, a store that was
    /// restored from it wrote `other`, and then the original server resumed uploading. This happens
    /// if a machine that was believed lost boots again.
    fn resumed_after(&self, other: &Self) -> bool {
        let is_other_restored_from_self = other.end.store != self.end.store
            && other.objects().any(|object| object.store == self.end.store);
        if !is_other_restored_from_self {
            return false;
        }

        let other_started = other.diverged_at(self);
        let other_ended = other.written;
        let has_uploaded_meanwhile = self
            .objects()
            .any(|object| other_started < object.written && object.written < other_ended);
        !has_uploaded_meanwhile
    }

    /// Returns when this history diverged from `other`, according to the object store's clock. This
    /// is the earliest upload time among the objects that belong to this history but not to
    /// `other`.
    pub(crate) fn diverged_at(&self, other: &Self) -> Timestamp {
        let exclusive =
            self.objects().filter(|object| !other.contains(self.last_record_in(object)));
        exclusive.map(|object| object.written).min().unwrap_or(self.written)
    }
}
