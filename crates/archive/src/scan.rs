//! A scan is a listing of the entire archive together with the manifests of its snapshots. It shows
//! what can be restored without downloading any data.

use std::collections::HashMap;

use kvstore_storage::RecordId;

use crate::{
    archive::{ArchiveHandle, StoredFiles},
    error::ArchiveError,
    history::ArchivedHistory,
    manifest::SnapshotManifest,
    object::ArchiveObject,
    restorable_range::{RestorableRange, restorable_ranges},
};

pub(crate) struct ArchiveScan {
    pub(crate) objects: Vec<ArchiveObject>,
    pub(crate) files: StoredFiles,
    /// The manifests by path. An error explains why a manifest cannot be read.
    pub(crate) manifests: HashMap<String, Result<SnapshotManifest, String>>,
}

impl ArchiveScan {
    /// Reads the manifests and then lists the files. A snapshot's files are uploaded before its
    /// manifest, so this order ensures that the files of a new snapshot never appear to be missing.
    pub(crate) async fn read(
        archive: &ArchiveHandle,
        objects: Vec<ArchiveObject>,
    ) -> Result<Self, ArchiveError> {
        let mut manifests = HashMap::new();
        for snapshot in objects.iter().filter(|object| object.is_snapshot()) {
            // A missing or corrupt manifest affects only its snapshot, but an outage fails the
            // scan.
            let manifest = match archive.read_manifest(snapshot).await {
                Ok(manifest) => Ok(manifest),
                Err(error @ ArchiveError::Storage(_)) => return Err(error),
                Err(error) => Err(error.to_string()),
            };
            manifests.insert(snapshot.to_string(), manifest);
        }

        let files = archive.list_files().await?;
        Ok(Self { objects, files, manifests })
    }

    pub(crate) fn manifest(&self, snapshot: &ArchiveObject) -> Option<&SnapshotManifest> {
        self.manifests.get(&snapshot.to_string())?.as_ref().ok()
    }

    /// Explains why a snapshot cannot be restored. Returns `None` for a usable snapshot and for any
    /// other kind of object.
    pub(crate) fn defect(&self, snapshot: &ArchiveObject) -> Option<String> {
        if !snapshot.is_snapshot() {
            return None;
        }

        match self.manifests.get(&snapshot.to_string())? {
            Ok(manifest) => {
                let error = manifest.files.iter().find_map(|file| self.files.verify(file).err())?;
                Some(error.to_string())
            }
            Err(error) => Some(error.clone()),
        }
    }

    /// Describes the first object that is missing from a history.
    pub(crate) fn loss(&self, history: &ArchivedHistory<'_>) -> Option<String> {
        history
            .losses()
            .next()
            .or_else(|| history.snapshots().find_map(|snapshot| self.defect(snapshot)))
    }

    /// Returns the ranges of a history that can be restored from its usable snapshots, oldest
    /// first.
    pub(crate) fn restorable(&self, history: &ArchivedHistory<'_>) -> Vec<RestorableRange> {
        restorable_ranges(&history.filtered(|object| self.defect(object).is_none()))
    }

    /// Returns the last records of the histories that point-in-time restores deliberately
    /// abandoned.
    pub(crate) fn abandoned(&self) -> impl Iterator<Item = RecordId> {
        self.manifests.values().flatten().flat_map(SnapshotManifest::abandoned)
    }
}
