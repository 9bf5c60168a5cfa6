//! Summarizes the result of the last scan, so that a few cheap requests can verify that the archive
//! still matches it.
//!
//! A *scan* lists the whole archive and produces `ExpectedObjects`. Between scans, `verify/mod.rs`
//! checks that the paths in `required` and `diverged` still exist. It also lists the store names
//! and the ends of at most two logs, to find lost log objects and uploads by another server. A
//! *store* is one kvstore database, and a *history* is one timeline of its revisions.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use kvstore_storage::RecordId;

use crate::{history::ArchivedHistory, object::ArchiveObject, scan::ArchiveScan};

#[derive(Default)]
pub(super) struct ExpectedObjects {
    /// The paths of up to three objects that a restore needs: the manifest of the newest usable
    /// snapshot, that snapshot's oldest file, and the first log object after the snapshot. If a
    /// bucket lifecycle rule deletes objects by age, these are the first needed objects to go.
    pub(super) required: Vec<String>,
    /// For each history with writes that this store lacks, the path of the history's last object.
    /// If that object disappears, an operator has probably discarded the history.
    pub(super) diverged: Vec<String>,
    /// The names of the known stores, including this one. A new name reveals another writer.
    pub(super) stores: HashSet<Arc<str>>,
    /// The number of the first record in this store's newest verified log object. The next
    /// verification lists the log from here.
    pub(super) log_from: u64,
    /// Where to look for new uploads from another store: the name of the store, and the number of
    /// the next record that it would upload. Of all other stores, only the one with the most recent
    /// upload is watched. It is usually the store from which this store was restored.
    pub(super) other_log: Option<(Arc<str>, u64)>,
    /// The last record number of each incarnation, which is one run of a log writer.
    incarnation_ends: HashMap<u64, u64>,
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

    /// Returns whether an object contains records that were not in the archive at the last scan.
    pub(super) fn is_new(&self, object: &ArchiveObject) -> bool {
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
