//! Counts what the integrity check has read and found, and reports it to the check's observer.

use kvstore_storage::{CheckFinding, CheckObserver, CheckProgress, CheckSummary, Position};

pub(super) struct CheckReport<'a> {
    observer: &'a mut dyn CheckObserver,
    summary: CheckSummary,
    progress: CheckProgress,
}

impl<'a> CheckReport<'a> {
    pub(super) fn new(observer: &'a mut dyn CheckObserver) -> Self {
        Self { observer, summary: CheckSummary::default(), progress: CheckProgress::default() }
    }

    pub(super) fn finding(
        &mut self,
        location: &str,
        key: Option<&[u8]>,
        message: impl Into<String>,
    ) {
        self.summary.findings += 1;
        self.observer.finding(CheckFinding {
            location: location.into(),
            key: key.map(<[u8]>::to_vec),
            description: message.into(),
        });
    }

    /// Reports something that is worth knowing, but is not corruption.
    pub(super) fn note(&mut self, message: String) {
        self.observer.note(message);
    }

    /// Sets the estimated number of records, against which progress is shown.
    pub(super) const fn expect_items(&mut self, items: u64) {
        self.progress.items_expected = items;
    }

    /// Counts a record that has been read.
    pub(super) const fn count(&mut self, bytes: usize) {
        self.summary.items += 1;
        self.summary.bytes += bytes as u64;
    }

    pub(super) fn show_progress(&mut self) {
        self.progress.items = self.summary.items;
        self.progress.bytes = self.summary.bytes;
        self.observer.progress(self.progress);
    }

    /// Sets the position at which the data ends.
    pub(super) const fn set_position(&mut self, position: Position) {
        self.summary.position = Some(position);
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.observer.is_cancelled()
    }

    pub(super) fn finish(self) -> CheckSummary {
        self.summary
    }
}
