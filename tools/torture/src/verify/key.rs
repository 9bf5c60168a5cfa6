//! Verifies the state of one key against its requests. It detects lost writes, resurrected or
//! corrupt values, partial batches and incorrect expiration.

use std::time::{Duration, Instant};

use super::types::{
    Baseline, DurabilityViolation, KeyRequest, PutRevisions, ReadEntry, ReadInterval, ViolationKind,
};
use crate::journal::{JournalKeyChange, ObservedOutcome};
use crate::value;

/// The requests for one key, and the key's state before them.
pub(crate) struct KeyVerifier<'a> {
    pub(crate) name: &'a str,
    pub(crate) baseline: &'a Baseline,
    pub(crate) requests: &'a [KeyRequest<'a>],
    pub(crate) revisions: &'a PutRevisions,
    pub(crate) read_interval: ReadInterval,
}

/// How long an entry may remain visible after its TTL has elapsed.
const EXPIRY_SLACK: Duration = Duration::from_secs(2);

/// Entries with a longer TTL cannot expire during a cycle.
const SHORT_TTL_MAX: Duration = Duration::from_secs(60);

impl KeyVerifier<'_> {
    /// Verifies the current state of the key.
    pub(crate) fn check_current(
        &self,
        current: Option<&ReadEntry>,
        violations: &mut Vec<DurabilityViolation>,
    ) {
        match current {
            None => self.check_missing(violations),
            Some(entry)
                if self
                    .baseline_entry()
                    .is_some_and(|baseline_entry| baseline_entry.revision == entry.revision) =>
            {
                self.check_unchanged(entry, violations)
            }
            Some(entry) => self.check_new(entry, violations),
        }
    }

    pub(super) fn violation(&self, kind: ViolationKind, detail: String) -> DurabilityViolation {
        DurabilityViolation { kind, key: self.name.to_owned(), detail }
    }

    pub(super) fn baseline_entry(&self) -> Option<&ReadEntry> {
        self.baseline.contents.get(self.name)
    }

    /// Returns the puts that are known to have taken effect, with their revisions.
    pub(super) fn puts(&self) -> impl Iterator<Item = (&KeyRequest<'_>, u64)> {
        self.requests
            .iter()
            .filter(|request| matches!(request.change(), Some(JournalKeyChange::Put { .. })))
            .filter_map(|request| {
                self.revisions.get(&request.op.id).map(|revision| (request, *revision))
            })
    }

    /// Verifies a key whose revision has not changed since the baseline.
    fn check_unchanged(&self, entry: &ReadEntry, violations: &mut Vec<DurabilityViolation>) {
        if self.baseline_entry().is_some_and(|baseline_entry| baseline_entry.value != entry.value) {
            violations.push(self.violation(
                ViolationKind::Corrupt,
                format!("the value of revision {} has changed", entry.revision),
            ));
        }
        self.check_superseded(entry.revision, violations);
        if let Some(delete) = self
            .requests
            .iter()
            .find(|request| request.is_delete() && request.completed().is_some())
        {
            let detail = format!(
                "deleted by operation {}, but the previous value still exists",
                delete.op.id
            );
            violations.push(self.violation(ViolationKind::Resurrected, detail));
        }
    }

    /// Verifies a key that has been written since the baseline.
    fn check_new(&self, entry: &ReadEntry, violations: &mut Vec<DurabilityViolation>) {
        let Some(author) = self.author(entry) else {
            violations.push(self.unknown_author(entry));
            return;
        };
        let id = author.op.id;
        if author.op.value(author.item).as_ref() != Some(&entry.value) {
            violations.push(self.violation(
                ViolationKind::Corrupt,
                format!("the value differs from what operation {id} wrote"),
            ));
        }
        if matches!(author.op.outcome, ObservedOutcome::NotApplied) {
            violations.push(self.violation(
                ViolationKind::RejectedWriteApplied,
                format!("operation {id} was reported as not applied"),
            ));
        }
        if let Some(highest) = self
            .baseline
            .highest_revisions
            .get(self.name)
            .filter(|highest| **highest >= entry.revision)
        {
            violations.push(self.violation(
                ViolationKind::WrongRevision,
                format!(
                    "revision {} is not greater than the earlier revision {highest}",
                    entry.revision
                ),
            ));
        }
        self.check_superseded(entry.revision, violations);
        self.check_not_deleted(author, violations);
        self.check_not_expired(author, violations);
    }

    fn author(&self, entry: &ReadEntry) -> Option<&KeyRequest<'_>> {
        let (op, item) = value::author(&entry.value)?;
        self.requests.iter().find(|request| request.op.id == op && request.item == item)
    }

    fn unknown_author(&self, entry: &ReadEntry) -> DurabilityViolation {
        match value::author(&entry.value) {
            // A request from an earlier cycle wrote this value, and an earlier check already found
            // that the value was gone.
            Some((op, _)) => self.violation(
                ViolationKind::Resurrected,
                format!(
                    "the value of operation {op} from an earlier cycle has reappeared as revision \
                     {}",
                    entry.revision
                ),
            ),
            None => self.violation(
                ViolationKind::Corrupt,
                format!("revision {} has a value that no client wrote", entry.revision),
            ),
        }
    }

    /// Detects lost writes. No known write may have a greater revision than the current one.
    fn check_superseded(&self, revision: u64, violations: &mut Vec<DurabilityViolation>) {
        for (request, later) in self.puts().filter(|(_, later)| *later > revision) {
            violations.push(self.missing_write(
                request,
                format!("its revision {later} is newer than the stored revision {revision}"),
            ));
        }
    }

    fn check_not_deleted(
        &self,
        author: &KeyRequest<'_>,
        violations: &mut Vec<DurabilityViolation>,
    ) {
        let Some(completed) = author.completed() else {
            return;
        };
        let is_later_delete = |request: &&KeyRequest<'_>| {
            request.is_delete() && request.completed().is_some() && request.op.invoked > completed
        };
        if let Some(delete) = self.requests.iter().find(is_later_delete) {
            let detail = format!(
                "the value of operation {} was deleted by operation {}, but still exists",
                author.op.id, delete.op.id
            );
            violations.push(self.violation(ViolationKind::Resurrected, detail));
        }
    }

    fn check_not_expired(
        &self,
        author: &KeyRequest<'_>,
        violations: &mut Vec<DurabilityViolation>,
    ) {
        let (
            Some(JournalKeyChange::Put { ttl: Some(ttl), .. }),
            ObservedOutcome::Applied { completed_at, .. },
        ) = (author.change(), author.op.outcome)
        else {
            return;
        };
        // The key was read no earlier than the start of the scan.
        let age = self.read_interval.began.saturating_duration_since(completed_at);
        if age > ttl + EXPIRY_SLACK {
            violations.push(self.violation(
                ViolationKind::Resurrected,
                format!(
                    "the value of operation {} still exists {age:?} after its response, despite a \
                     TTL of {ttl:?}",
                    author.op.id
                ),
            ));
        }
    }

    /// Verifies a missing key. Its entry must have been deleted or have expired.
    fn check_missing(&self, violations: &mut Vec<DurabilityViolation>) {
        let removed =
            self.requests.iter().any(|request| request.may_remove(self.read_interval.ended));
        if let Some(baseline_entry) =
            self.baseline_entry().filter(|baseline_entry| !removed && !baseline_entry.has_ttl())
        {
            violations.push(self.violation(
                ViolationKind::Lost,
                format!(
                    "revision {} existed before and is missing, although nothing removed it",
                    baseline_entry.revision
                ),
            ));
        }
        for (put, revision) in self.puts() {
            if !self.requests.iter().any(|request| self.explains_absence(request, put, revision)) {
                violations.push(self.missing_write(
                    put,
                    format!("revision {revision} is missing, although nothing removed it"),
                ));
            }
        }
    }

    /// Returns whether `remover` may have taken effect after `put` and removed the key.
    fn explains_absence(
        &self,
        remover: &KeyRequest<'_>,
        put: &KeyRequest<'_>,
        revision: u64,
    ) -> bool {
        if !remover.may_remove(self.read_interval.ended) {
            return false;
        }
        if remover.is_delete() {
            return remover.completed().is_none_or(|completed| completed > put.op.invoked);
        }
        self.revisions
            .get(&remover.op.id)
            .is_none_or(|remover_revision| *remover_revision >= revision)
    }

    fn missing_write(&self, request: &KeyRequest<'_>, detail: String) -> DurabilityViolation {
        let kind = if matches!(request.op.outcome, ObservedOutcome::Unknown) {
            ViolationKind::PartialBatch
        } else {
            ViolationKind::Lost
        };
        self.violation(kind, format!("operation {}: {detail}", request.op.id))
    }
}

impl KeyRequest<'_> {
    pub(super) fn change(&self) -> Option<JournalKeyChange> {
        self.op.writes.get(self.item).map(|write| write.change)
    }

    pub(super) fn is_delete(&self) -> bool {
        self.change() == Some(JournalKeyChange::Delete)
    }

    /// Returns the logical time of the response if the request was applied.
    pub(super) fn completed(&self) -> Option<u64> {
        match self.op.outcome {
            ObservedOutcome::Applied { completed, .. } => Some(completed),
            _ => None,
        }
    }

    /// Returns whether the request may have removed the key by the given time. This is true for a
    /// delete and for a put that may have expired.
    fn may_remove(&self, by: Instant) -> bool {
        let expired = |ttl: Duration| {
            ttl < SHORT_TTL_MAX && by.saturating_duration_since(self.op.invoked_at) >= ttl
        };
        match (self.op.outcome, self.change()) {
            (ObservedOutcome::NotApplied, _)
            | (_, None | Some(JournalKeyChange::Put { ttl: None, .. })) => false,
            (_, Some(JournalKeyChange::Delete)) => true,
            (_, Some(JournalKeyChange::Put { ttl: Some(ttl), .. })) => expired(ttl),
        }
    }
}
