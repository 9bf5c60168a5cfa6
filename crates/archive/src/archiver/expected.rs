//! Remembers what the last scan found, and detects whether the archive has changed since then.
//!
//! A comparison takes at most three single-page listings and a few HEAD requests. It checks that
//! some important objects still exist. It also lists the store names and the ends of at most two
//! logs, to find lost log objects and uploads by another server.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use kvstore_storage::RecordId;

use super::context::ArchiverContext;
use crate::{
    error::ArchiveError, history::ArchivedHistory, object::ArchiveObject, scan::ArchiveScan,
};

/// The result of the last scan. Each scan replaces it, and a verification only advances `log_from`.
#[derive(Default)]
pub(super) struct ExpectedObjects {
    /// The paths of up to three objects that a restore needs: the manifest of the newest usable
    /// snapshot, that snapshot's oldest file, and the first log object after the snapshot. If a
    /// bucket lifecycle rule deletes objects by age, these are the first needed objects to go.
    required: Vec<String>,
    /// For each history with writes that this store lacks, the path of the history's last object.
    /// If that object disappears, an operator has probably discarded the history.
    diverged: Vec<String>,
    /// The names of the known stores, including this one. A new name reveals another writer.
    stores: HashSet<Arc<str>>,
    /// The number of the first record in this store's newest verified log object. The next
    /// verification lists the log from here.
    log_from: u64,
    /// Where to look for new uploads from another store: the name of the store, and the number of
    /// the next record that it would upload. Of all other stores, only the one with the most recent
    /// upload is watched. It is usually the store from which this store was restored.
    other_log: Option<(Arc<str>, u64)>,
    /// The last record number of each incarnation.
    incarnation_ends: HashMap<u64, u64>,
}

/// How the archive differs from the last scan.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ArchiveChange {
    None,
    /// Another server has uploaded something.
    OtherWriter,
    ObjectMissing,
    /// The [archive marker](crate::archive::MARKER) is gone.
    MarkerMissing,
}

/// How much of the archive a verification examines.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum VerificationScope {
    Full,
    /// Only looks for other writers and for discarded histories.
    OtherWriters,
}

/// The newest usable snapshot from which this store's last archived record can be restored, and the
/// history that contains that record.
pub(super) struct RestoreBase<'a> {
    pub(super) history: &'a ArchivedHistory<'a>,
    pub(super) snapshot: &'a ArchiveObject,
}

impl ExpectedObjects {
    /// Builds the summary from a scan. `record` is this store's last archived record.
    pub(super) fn from_scan(
        scan: &ArchiveScan,
        store: &Arc<str>,
        base: Option<RestoreBase<'_>>,
        record: RecordId,
        diverged: Vec<String>,
    ) -> Self {
        let stores = scan.objects.iter().map(|object| &object.store).chain([store]);

        let mut incarnation_ends = HashMap::new();
        for object in &scan.objects {
            let end = incarnation_ends.entry(object.last.incarnation).or_default();
            *end = object.last.number.max(*end);
        }

        let last_log = scan
            .objects
            .iter()
            .find(|object| object.store == *store && object.is_log() && object.covers(record));
        let latest_of_other_stores = scan
            .objects
            .iter()
            .filter(|object| object.store != *store)
            .max_by_key(|object| (object.written, object.last.number));

        Self {
            required: base.map_or_else(Vec::new, |base| base.required_paths(scan)),
            diverged,
            stores: stores.cloned().collect(),
            // If no log object contains `record`, the next upload is the first object to verify.
            log_from: last_log.map_or(record.number + 1, ArchiveObject::first),
            other_log: latest_of_other_stores
                .map(|object| (Arc::clone(&object.store), object.last.number + 1)),
            incarnation_ends,
        }
    }

    /// Compares the archive with the last scan.
    pub(super) async fn compare(
        &mut self,
        context: &ArchiverContext,
        store: &Arc<str>,
        scope: VerificationScope,
    ) -> Result<ArchiveChange, ArchiveError> {
        let archive = &context.archive;

        let mut has_other_writer = false;
        if scope == VerificationScope::Full {
            let top_level = archive.list_top_level().await?;
            if !top_level.has_marker {
                return Ok(ArchiveChange::MarkerMissing);
            }
            has_other_writer =
                top_level.stores.iter().any(|store| !self.stores.contains(store.as_str()));
        }

        let required = match scope {
            VerificationScope::Full => self.required.as_slice(),
            VerificationScope::OtherWriters => &[],
        };
        for path in required.iter().chain(&self.diverged) {
            if !archive.exists(path).await? {
                return Ok(ArchiveChange::ObjectMissing);
            }
        }

        if let Some((other, next_record)) = &self.other_log {
            let listed = archive.list_log_from(other, *next_record).await?;
            has_other_writer |= listed.iter().any(|object| self.is_new(object));
        }

        match self.compare_own_log(context, store).await? {
            ArchiveChange::None if has_other_writer => Ok(ArchiveChange::OtherWriter),
            change => Ok(change),
        }
    }

    /// Checks the log objects that were uploaded under this store's name since the last
    /// verification.
    ///
    /// This follows the chain of objects backward, from the last archived record to the last
    /// verified object. If the chain is broken, an object is missing. If a new object is not part
    /// of the chain and this store lacks its last record, another server uploaded it.
    ///
    /// For example, suppose that `log_from` is 11, record 30 is the last archived one, and the
    /// listing has objects with the records 11 to 20 and 21 to 30. `needed` then goes from 30 to 20
    /// to 10, which is before `log_from`. If the first object were lost, `needed` would stay at 20.
    async fn compare_own_log(
        &mut self,
        context: &ArchiverContext,
        store: &Arc<str>,
    ) -> Result<ArchiveChange, ArchiveError> {
        // `needed` is the record that the next older object of the chain must contain.
        // Verifications start after `resume`, which sets `archived`.
        let mut needed = context.status.lock().archived.unwrap_or_default();
        let listed = context.archive.list_log_from(store, self.log_from).await?;

        let mut change = ArchiveChange::None;
        let mut newest_start = None;
        for object in listed.iter().rev() {
            if object.covers(needed) {
                // The listing contains only log objects, which always have a predecessor.
                needed = object.before().unwrap_or_default();
                newest_start.get_or_insert(object.first());
            } else if self.is_new(object) && !context.is_local(object.last) {
                change = ArchiveChange::OtherWriter;
            }
        }

        // An intact chain leads back to a record before the start of the listing.
        let is_chain_broken = needed.number >= self.log_from;
        if is_chain_broken {
            return Ok(ArchiveChange::ObjectMissing);
        }

        // If another server has uploaded objects, do not advance `log_from`, so that later
        // verifications keep listing those objects until a scan has examined them.
        if change == ArchiveChange::None
            && let Some(newest_start) = newest_start
        {
            self.log_from = newest_start;
        }
        Ok(change)
    }

    /// Returns whether an object contains records that were not in the archive at the last scan.
    fn is_new(&self, object: &ArchiveObject) -> bool {
        self.incarnation_ends
            .get(&object.last.incarnation)
            .is_none_or(|end| object.last.number > *end)
    }
}

impl RestoreBase<'_> {
    /// Returns the paths for [`ExpectedObjects::required`].
    fn required_paths(&self, scan: &ArchiveScan) -> Vec<String> {
        let Self { history, snapshot } = self;
        let mut paths = vec![snapshot.to_string()];

        let files = scan.manifest(snapshot).into_iter().flat_map(|manifest| &manifest.files);
        let oldest_file = files
            .min_by_key(|file| scan.files.by_hash.get(&file.blake3).map(|stored| stored.written));
        if let Some(file) = oldest_file {
            paths.push(file.path());
        }

        // A merged object stands for several stored objects, so it has no path that could be
        // checked.
        let first_log = history.objects().find(|object| {
            object.is_log() && !object.is_merged() && object.last.number > snapshot.last.number
        });
        if let Some(object) = first_log {
            paths.push(object.to_string());
        }

        paths
    }
}
