//! Remembers the objects that a restore must avoid, and explains why a restore has given up.

use std::collections::HashSet;

use kvstore_types::Revision;

use crate::{
    download::DownloadFailure, error::ArchiveError, object::ObjectKind, restore_plan::plan_restore,
    selection::RestoreEndRecord,
};

/// The objects that a restore must not use, and the errors of its failed attempts.
#[derive(Default)]
pub(super) struct Obstacles {
    /// The paths of the objects that a plan must avoid.
    pub(super) avoided: HashSet<String>,
    pub(super) errors: Vec<ArchiveError>,
    /// The last revision before the log object that failed most recently.
    revision_before_failure: Option<u64>,
}

impl Obstacles {
    /// Avoids the snapshots that already contain the revision `first`, so that the sink receives
    /// that revision as a log record. Fails if no plan exists without those snapshots.
    pub(super) fn avoid_snapshots_from(
        &mut self,
        first: Revision,
        target: &RestoreEndRecord<'_>,
        location: &str,
    ) -> Result<(), ArchiveError> {
        let later =
            target.history.snapshots().filter(|snapshot| snapshot.position.revision >= first);
        self.avoided.extend(later.map(ToString::to_string));

        // After a failed download, the caller reports that failure instead of this message.
        let has_download_failed = !self.errors.is_empty();
        if !has_download_failed && plan_restore(target, &self.avoided).is_none() {
            return Err(ArchiveError::Rejected(format!(
                "{location} lacks the state before revision {first} or part of the log after it"
            )));
        }
        Ok(())
    }

    pub(super) fn record(&mut self, DownloadFailure { error, object }: DownloadFailure) {
        if let ObjectKind::Log { lowest, .. } = object.kind {
            self.revision_before_failure = Some(lowest.revision.0.saturating_sub(1));
        }
        self.avoided.insert(object.to_string());
        self.errors.push(error);
    }

    pub(super) fn messages(&self) -> Vec<String> {
        let mut messages: Vec<_> = self.errors.iter().map(ToString::to_string).collect();
        messages.dedup();
        messages
    }

    /// Returns the error of a restore that has given up.
    pub(super) fn into_error(self, location: &str) -> ArchiveError {
        let errors = if self.errors.is_empty() {
            "its objects are inconsistent".into()
        } else {
            self.messages().join("; ")
        };
        let advice = self
            .revision_before_failure
            .map(|revision| {
                format!(" Use `--at {revision}` to restore the state before that object.")
            })
            .unwrap_or_default();

        ArchiveError::Incomplete(format!(
            "cannot restore {location}: {errors}.{advice} Run `kvstore check {location}` to find \
             all corruption"
        ))
    }
}
