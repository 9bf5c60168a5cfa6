//! Remembers which revision of each key an import that follows Redis may replace or delete.
//!
//! A write is *pending* until its [receipt](crate::import::sender::receipts) has been taken.
//! `follow/proof.rs` compares the ledger with what kvstore really has.

use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use kvstore_types::{CollectionKind, Condition, Key, Revision};

use super::{fingerprint::Fingerprint, item_json::TargetKey};
use crate::{
    NamedKey,
    import::sender::receipts::{Receipt, Receipts, WriteFailure},
};

/// A key that the import has written completely.
pub(super) struct CopiedEntry {
    pub(super) revision: Revision,
    pub(super) expires_at_millis: Option<i64>,
    /// The content of a hash with field TTLs, whose revision changes when the server deletes a field.
    pub(super) fields: Option<Box<Fingerprint>>,
    /// The number of the last listing that has shown the key.
    pub(super) listing: u32,
}

/// A key whose content the import does not know.
#[derive(Clone, Copy)]
pub(super) struct FoundEntry {
    pub(super) revision: Revision,
    pub(super) may_have_field_ttls: bool,
}

/// A key that must be copied again, or be skipped for the reason in `rejection`.
pub(super) struct Repair {
    pub(super) key: NamedKey,
    pub(super) rejection: Option<String>,
}

/// The result of a write of the import.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteResult {
    Applied,
    /// Something else has written the key between two of its appends.
    Interleaved,
    ConditionFailed,
}

enum PendingWrite {
    Copy {
        expires_at_millis: Option<i64>,
        fields: Option<Box<Fingerprint>>,
    },
    /// The beginning of a collection that could not be read to its end.
    Part {
        is_hash: bool,
    },
    Deletion,
}

#[derive(Default)]
pub(super) struct Ledger {
    receipts: Arc<Receipts>,
    copies: HashMap<Key, CopiedEntry>,
    /// The keys to replace or delete: those that both servers had at the start, and outdated copies.
    leftovers: HashMap<Key, FoundEntry>,
    /// The keys of `--keep-extra-keys`, which are replaced if the source has them, but never deleted.
    kept: HashMap<Key, FoundEntry>,
    /// The Redis names of the shortened keys among the copies.
    long_names: HashMap<Key, String>,
    pending: HashMap<Key, PendingWrite>,
    /// The revision of each request that has written something.
    own_revisions: HashSet<Revision>,
    /// The writes since the last call of [`Self::take_results`].
    results: Vec<(Key, WriteResult)>,
    repairs: HashMap<Key, Repair>,
}

impl Ledger {
    pub(super) fn new(receipts: Arc<Receipts>) -> Self {
        Self { receipts, ..Self::default() }
    }

    pub(super) fn condition(&self, key: &Key) -> Condition {
        let revision = self.revision(key).or(self.kept(key).map(|kept| kept.revision));
        revision.map_or(Condition::Absent, Condition::Revision)
    }

    /// Returns the revision of a copy or a leftover.
    pub(super) fn revision(&self, key: &Key) -> Option<Revision> {
        let copy = self.copies.get(key).map(|copy| copy.revision);
        copy.or_else(|| self.leftover(key).map(|leftover| leftover.revision))
    }

    pub(super) fn is_pending(&self, key: &Key) -> bool {
        self.pending.contains_key(key)
    }

    pub(super) fn unchecked_writes(&self) -> usize {
        self.pending.len() + self.results.len()
    }

    pub(super) fn start_copy(
        &mut self,
        target: &TargetKey,
        expires_at_millis: Option<i64>,
        content: &Fingerprint,
    ) {
        let fields = content.has_field_ttls().then(|| Box::new(content.clone()));
        self.start(target, PendingWrite::Copy { expires_at_millis, fields });
    }

    pub(super) fn start_part(&mut self, target: &TargetKey, kind: CollectionKind) {
        self.start(target, PendingWrite::Part { is_hash: kind == CollectionKind::Hash });
    }

    fn start(&mut self, target: &TargetKey, write: PendingWrite) {
        if let Some(name) = &target.redis_name {
            self.long_names.insert(target.key.clone(), name.clone());
        }
        self.repairs.remove(&target.key);
        self.pending.insert(target.key.clone(), write);
    }

    /// Returns the revision to delete, unless there is none or it has expired.
    pub(super) fn start_deletion(&mut self, key: &Key, now_millis: i64) -> Option<Revision> {
        self.repairs.remove(key);
        let expiry = self.copies.get(key).and_then(|copy| copy.expires_at_millis);
        if expiry.is_some_and(|at| at <= now_millis) {
            self.forget(key);
        }

        let revision = self.revision(key)?;
        self.pending.insert(key.clone(), PendingWrite::Deletion);
        Some(revision)
    }

    /// Completes the pending writes. No batch may be in flight.
    pub(super) fn take_receipts(&mut self) {
        let mut receipts = self.receipts.take();
        for (key, write) in std::mem::take(&mut self.pending) {
            // A write that was never sent is repeated like one that has failed.
            let failure = Some(WriteFailure::ConditionFailed);
            let receipt =
                receipts.remove(&key).unwrap_or(Receipt { failure, ..Receipt::default() });
            self.complete(key, write, receipt);
        }
    }

    fn complete(&mut self, key: Key, write: PendingWrite, receipt: Receipt) {
        if let Some(revision) = receipt.revision {
            self.own_revisions.insert(revision);
            let part = |may_have_field_ttls| FoundEntry { revision, may_have_field_ttls };
            match write {
                PendingWrite::Copy { expires_at_millis, fields } if receipt.failure.is_none() => {
                    self.remove_entry(&key);
                    let copy = CopiedEntry { revision, expires_at_millis, fields, listing: 0 };
                    self.copies.insert(key.clone(), copy);
                }
                PendingWrite::Copy { fields, .. } => {
                    self.add_leftover(&key, part(fields.is_some()))
                }
                PendingWrite::Part { is_hash } => self.add_leftover(&key, part(is_hash)),
                PendingWrite::Deletion => self.forget(&key),
            }
        }

        let result = match receipt.failure {
            None if receipt.was_interleaved => WriteResult::Interleaved,
            None => WriteResult::Applied,
            Some(WriteFailure::ConditionFailed) => {
                self.request_repair(&key, None);
                WriteResult::ConditionFailed
            }
            Some(WriteFailure::Rejected(reason)) => return self.request_repair(&key, Some(reason)),
        };
        self.results.push((key, result));
    }

    pub(super) fn take_results(&mut self) -> Vec<(Key, WriteResult)> {
        std::mem::take(&mut self.results)
    }

    pub(super) fn request_repair(&mut self, key: &Key, rejection: Option<String>) {
        let named = NamedKey { key: key.clone(), redis_name: self.long_names.get(key).cloned() };
        self.repairs.entry(key.clone()).or_insert(Repair { key: named, rejection });
    }

    pub(super) fn take_repairs(&mut self) -> Vec<Repair> {
        std::mem::take(&mut self.repairs).into_values().collect()
    }

    pub(super) fn is_own(&self, revision: Revision) -> bool {
        self.own_revisions.contains(&revision)
    }

    pub(super) fn copy_mut(&mut self, key: &Key) -> Option<&mut CopiedEntry> {
        self.copies.get_mut(key)
    }

    /// Returns the copies that a listing has not shown.
    pub(super) fn unlisted_copies(&self, listing: u32) -> Vec<Key> {
        let unlisted = self.copies.iter().filter(|(_, copy)| copy.listing != listing);
        unlisted.map(|(key, _)| key.clone()).collect()
    }

    pub(super) fn leftover(&self, key: &Key) -> Option<FoundEntry> {
        self.leftovers.get(key).copied()
    }

    pub(super) fn leftover_keys(&self) -> Vec<Key> {
        self.leftovers.keys().cloned().collect()
    }

    pub(super) fn add_leftover(&mut self, key: &Key, entry: FoundEntry) {
        self.remove_entry(key);
        self.leftovers.insert(key.clone(), entry);
    }

    pub(super) fn kept(&self, key: &Key) -> Option<FoundEntry> {
        self.kept.get(key).copied()
    }

    pub(super) fn keep(&mut self, key: &Key, entry: FoundEntry) {
        self.kept.insert(key.clone(), entry);
    }

    /// Records that kvstore no longer has a key.
    pub(super) fn forget(&mut self, key: &Key) {
        self.remove_entry(key);
        self.long_names.remove(key);
    }

    fn remove_entry(&mut self, key: &Key) {
        self.copies.remove(key);
        self.leftovers.remove(key);
        self.kept.remove(key);
    }
}
