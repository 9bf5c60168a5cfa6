//! Verifies the state of one key against its requests: lost writes, resurrected or corrupt values, partial batches and wrong expiry.

use std::time::{Duration, Instant};

use super::types::{Baseline, Fault, FaultKind, ReadEntry, ReadInterval, Request, Revisions};
use crate::journal::{Answer, Change};
use crate::value;

/// The requests to one key, and its state before them.
pub(crate) struct History<'a> {
    pub(crate) name: &'a str,
    pub(crate) before: &'a Baseline,
    pub(crate) requests: &'a [Request<'a>],
    pub(crate) revisions: &'a Revisions,
    pub(crate) during: ReadInterval,
}

/// The maximum delay of an expiry.
const EXPIRY_SLACK: Duration = Duration::from_secs(2);

/// Entries with a longer TTL can't expire during a cycle.
const SHORT_LIFE: Duration = Duration::from_secs(60);

impl History<'_> {
    /// Verifies the current state of the key.
    pub(crate) fn check_now(&self, now: Option<&ReadEntry>, faults: &mut Vec<Fault>) {
        match now {
            None => self.check_absent(faults),
            Some(entry) if self.old().is_some_and(|old| old.revision == entry.revision) => {
                self.check_unchanged(entry, faults)
            }
            Some(entry) => self.check_new(entry, faults),
        }
    }

    pub(super) fn fault(&self, kind: FaultKind, detail: String) -> Fault {
        Fault { kind, key: self.name.to_owned(), detail }
    }

    pub(super) fn old(&self) -> Option<&ReadEntry> {
        self.before.contents.get(self.name)
    }

    /// The puts that are known to have taken effect, with their revisions.
    pub(super) fn puts(&self) -> impl Iterator<Item = (&Request<'_>, u64)> {
        self.requests
            .iter()
            .filter(|request| matches!(request.change(), Some(Change::Put { .. })))
            .filter_map(|request| {
                self.revisions.get(&request.op.id).map(|revision| (request, *revision))
            })
    }

    /// Verifies a key that has the same revision as before.
    fn check_unchanged(&self, entry: &ReadEntry, faults: &mut Vec<Fault>) {
        if self.old().is_some_and(|old| old.value != entry.value) {
            faults.push(self.fault(
                FaultKind::Corrupt,
                format!("revision {} has other bytes than before", entry.revision),
            ));
        }
        self.check_superseded(entry.revision, faults);
        if let Some(delete) = self
            .requests
            .iter()
            .find(|request| request.is_delete() && request.completed().is_some())
        {
            let detail = format!(
                "deleted by operation {}, and there is the value from before",
                delete.op.id
            );
            faults.push(self.fault(FaultKind::Resurrected, detail));
        }
    }

    /// Verifies a key that was written since.
    fn check_new(&self, entry: &ReadEntry, faults: &mut Vec<Fault>) {
        let Some(author) = self.author(entry) else {
            faults.push(self.unknown_author(entry));
            return;
        };
        let id = author.op.id;
        if author.op.value(author.item).as_ref() != Some(&entry.value) {
            faults.push(
                self.fault(
                    FaultKind::Corrupt,
                    format!("the bytes are not those of operation {id}"),
                ),
            );
        }
        if matches!(author.op.answer, Answer::NotApplied) {
            faults.push(self.fault(
                FaultKind::NotAppliedIsThere,
                format!("operation {id} was answered as not applied"),
            ));
        }
        if let Some(highest) =
            self.before.highest.get(self.name).filter(|highest| **highest >= entry.revision)
        {
            faults.push(self.fault(
                FaultKind::Revision,
                format!("revision {} after {highest}", entry.revision),
            ));
        }
        self.check_superseded(entry.revision, faults);
        self.check_not_deleted(author, faults);
        self.check_not_expired(author, faults);
    }

    fn author(&self, entry: &ReadEntry) -> Option<&Request<'_>> {
        let (op, item) = value::author(&entry.value)?;
        self.requests.iter().find(|request| request.op.id == op && request.item == item)
    }

    fn unknown_author(&self, entry: &ReadEntry) -> Fault {
        match value::author(&entry.value) {
            // The outcome of every request that could have written it was settled by an earlier check.
            Some((op, _)) => self.fault(
                FaultKind::Resurrected,
                format!(
                    "operation {op} of an earlier time is there, as revision {}",
                    entry.revision
                ),
            ),
            None => self.fault(
                FaultKind::Corrupt,
                format!("revision {} was written by nobody", entry.revision),
            ),
        }
    }

    /// Finds lost writes: no known write may have a greater revision than the current one.
    fn check_superseded(&self, revision: u64, faults: &mut Vec<Fault>) {
        for (request, later) in self.puts().filter(|(_, later)| *later > revision) {
            faults.push(self.missing(
                request,
                format!("its revision {later} is later than {revision}, which is there"),
            ));
        }
    }

    fn check_not_deleted(&self, author: &Request<'_>, faults: &mut Vec<Fault>) {
        let Some(completed) = author.completed() else {
            return;
        };
        let after = |request: &&Request<'_>| {
            request.is_delete() && request.completed().is_some() && request.op.invoked > completed
        };
        if let Some(delete) = self.requests.iter().find(after) {
            let detail = format!(
                "operation {} was deleted by operation {}, and is there",
                author.op.id, delete.op.id
            );
            faults.push(self.fault(FaultKind::Resurrected, detail));
        }
    }

    fn check_not_expired(&self, author: &Request<'_>, faults: &mut Vec<Fault>) {
        let (Some(Change::Put { ttl: Some(ttl), .. }), Answer::Applied { completed_at, .. }) =
            (author.change(), author.op.answer)
        else {
            return;
        };
        // The key was read at the start of the reading or later.
        let age = self.during.began.saturating_duration_since(completed_at);
        if age > ttl + EXPIRY_SLACK {
            faults.push(self.fault(
                FaultKind::Resurrected,
                format!(
                    "operation {} is there {age:?} after its answer, with a life of {ttl:?}",
                    author.op.id
                ),
            ));
        }
    }

    /// Verifies an absent key: its entry must have been deleted, or have expired.
    fn check_absent(&self, faults: &mut Vec<Fault>) {
        let removed = self.requests.iter().any(|request| request.may_remove(self.during.ended));
        if let Some(old) = self.old().filter(|old| !removed && !old.expires) {
            faults.push(self.fault(
                FaultKind::Lost,
                format!("revision {} was there before, and nothing removed it", old.revision),
            ));
        }
        for (put, revision) in self.puts() {
            if !self.requests.iter().any(|request| self.explains_absence(request, put, revision)) {
                faults.push(
                    self.missing(
                        put,
                        format!("revision {revision} is gone, and nothing removed it"),
                    ),
                );
            }
        }
    }

    /// Whether `remover` may have taken effect after `put` and left the key absent.
    fn explains_absence(&self, remover: &Request<'_>, put: &Request<'_>, revision: u64) -> bool {
        if !remover.may_remove(self.during.ended) {
            return false;
        }
        if remover.is_delete() {
            return remover.completed().is_none_or(|completed| completed > put.op.invoked);
        }
        self.revisions.get(&remover.op.id).is_none_or(|expired| *expired >= revision)
    }

    fn missing(&self, request: &Request<'_>, detail: String) -> Fault {
        let kind = if matches!(request.op.answer, Answer::Unknown) {
            FaultKind::PartialBatch
        } else {
            FaultKind::Lost
        };
        self.fault(kind, format!("operation {}: {detail}", request.op.id))
    }
}

impl Request<'_> {
    pub(super) fn change(&self) -> Option<Change> {
        self.op.writes.get(self.item).map(|write| write.change)
    }

    pub(super) fn is_delete(&self) -> bool {
        self.change() == Some(Change::Delete)
    }

    /// The logical time of the response, if the request was applied.
    pub(super) fn completed(&self) -> Option<u64> {
        match self.op.answer {
            Answer::Applied { completed, .. } => Some(completed),
            _ => None,
        }
    }

    /// Whether the request may have left the key absent by this time: a delete, or a put that may have expired.
    fn may_remove(&self, by: Instant) -> bool {
        let expired = |ttl: Duration| {
            ttl < SHORT_LIFE && by.saturating_duration_since(self.op.invoked_at) >= ttl
        };
        match (self.op.answer, self.change()) {
            (Answer::NotApplied, _) | (_, None | Some(Change::Put { ttl: None, .. })) => false,
            (_, Some(Change::Delete)) => true,
            (_, Some(Change::Put { ttl: Some(ttl), .. })) => expired(ttl),
        }
    }
}
