//! A scan is a listing of the entire archive together with the manifests of its snapshots. It shows
//! what can be restored without downloading any data, and determines which files become unused when
//! snapshots are deleted.

use std::collections::{BTreeSet, HashMap, HashSet};

use kvstore_storage::RecordId;
use kvstore_types::Timestamp;

use crate::{
    archive::{ArchiveHandle, StoredFiles},
    claim,
    error::ArchiveError,
    history::ArchivedHistory,
    manifest::{FILES, SnapshotManifest},
    object::ArchiveObject,
    restorable_range::{RestorableRange, restorable_ranges},
};

pub(crate) struct ArchiveScan {
    pub(crate) objects: Vec<ArchiveObject>,
    pub(crate) files: StoredFiles,
    /// The manifests by path. An error explains why a manifest cannot be read.
    manifests: HashMap<String, Result<SnapshotManifest, String>>,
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

    /// Deletes the given snapshots, then the other given objects, and then the files that only
    /// those snapshots used. Returns the number of deleted objects.
    ///
    /// This also cleans up after interrupted operations, which leave a claim: an object that lists
    /// the files that they were uploading or deleting (see `claim.rs`). If a claim was written
    /// before `claimed_before`, the files that it lists are deleted unless a manifest uses them.
    pub(crate) async fn delete(
        &self,
        archive: &ArchiveHandle,
        objects: &[&ArchiveObject],
        claimed_before: Timestamp,
    ) -> Result<usize, ArchiveError> {
        let (snapshots, log): (Vec<&ArchiveObject>, Vec<&ArchiveObject>) =
            objects.iter().partition(|object| object.is_snapshot());
        let remaining = self.remaining_manifests(&snapshots);
        let mut unused_files = self.files_used_only_by(&snapshots, &remaining);

        // List the unused files in a claim, so that they can still be found if this deletion is
        // interrupted. Continue even if the claim cannot be written, because a full object store
        // rejects writes until the deletions below have freed space.
        let mut finished_claims = Vec::new();
        if let Ok(Some(path)) = claim::write(archive, &unused_files).await {
            finished_claims.push(path);
        }

        archive.delete_objects(&snapshots).await?;
        archive.delete_objects(&log).await?;
        let count = objects.iter().map(|object| object.count as usize).sum();

        // If a remaining manifest cannot be read, it may refer to any file, so delete no files.
        if remaining.has_unreadable {
            return Ok(count);
        }

        let old_claims = self.files.claims.iter().filter(|(_, written)| *written < claimed_before);
        for (path, _) in old_claims {
            if let Some(hashes) = claim::read(archive, path).await? {
                unused_files
                    .extend(hashes.into_iter().filter(|hash| self.is_unused(hash, &remaining)));
                finished_claims.push(path.clone());
            }
        }

        archive.delete(unused_files.iter().map(|hash| format!("{FILES}/{hash}")).collect()).await?;
        archive.delete(finished_claims).await?;
        Ok(count + unused_files.len())
    }

    /// Returns the hashes of the stored files that `snapshots` list and no remaining manifest does.
    fn files_used_only_by(
        &self,
        snapshots: &[&ArchiveObject],
        remaining: &RemainingManifests<'_>,
    ) -> BTreeSet<String> {
        snapshots
            .iter()
            .filter_map(|snapshot| self.manifest(snapshot))
            .flat_map(|manifest| &manifest.files)
            .map(|file| file.blake3.clone())
            .filter(|hash| self.is_unused(hash, remaining))
            .collect()
    }

    fn remaining_manifests(&self, deleted: &[&ArchiveObject]) -> RemainingManifests<'_> {
        let deleted: HashSet<_> = deleted.iter().map(ToString::to_string).collect();

        let mut remaining = RemainingManifests::default();
        for (_, manifest) in self.manifests.iter().filter(|(path, _)| !deleted.contains(*path)) {
            match manifest {
                Ok(manifest) => remaining
                    .used_hashes
                    .extend(manifest.files.iter().map(|file| file.blake3.as_str())),
                Err(_) => remaining.has_unreadable = true,
            }
        }
        remaining
    }

    /// Returns whether a file exists although no readable remaining manifest lists it.
    fn is_unused(&self, hash: &str, remaining: &RemainingManifests<'_>) -> bool {
        !remaining.used_hashes.contains(hash) && self.files.by_hash.contains_key(hash)
    }
}

/// A summary of the manifests that remain after a deletion.
#[derive(Default)]
struct RemainingManifests<'a> {
    /// The files that the readable manifests list.
    used_hashes: HashSet<&'a str>,
    has_unreadable: bool,
}
