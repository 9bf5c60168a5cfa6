//! Deletes objects from an archive, together with the data files that no snapshot needs afterward.
//! Retention and `kvstore archive discard` call this module.
//!
//! If an upload or a deletion of files is interrupted, a later deletion finds the files through
//! their [claim](crate::claim).

use std::collections::{BTreeSet, HashSet};

use kvstore_types::Timestamp;

use crate::{
    archive::ArchiveHandle, claim, error::ArchiveError, manifest::FILES, object::ArchiveObject,
    scan::ArchiveScan,
};

/// Deletes the given snapshots, then the other given objects, and then the files that only those
/// snapshots used. Returns the number of deleted objects.
///
/// Also deletes the claims that were written before `claimed_before`, and their unused files.
pub(crate) async fn delete(
    archive: &ArchiveHandle,
    scan: &ArchiveScan,
    objects: &[&ArchiveObject],
    claimed_before: Timestamp,
) -> Result<usize, ArchiveError> {
    let (snapshots, log): (Vec<&ArchiveObject>, Vec<&ArchiveObject>) =
        objects.iter().partition(|object| object.is_snapshot());
    let usage = FileUsage::after_deleting(&snapshots, scan);
    let mut unused_files = usage.unused_files_of(&snapshots);

    // Continue even if the claim cannot be written, because a full object store rejects writes
    // until the deletions below have freed space.
    let mut claims_to_delete = Vec::new();
    if let Ok(Some(path)) = claim::write(archive, &unused_files).await {
        claims_to_delete.push(path);
    }

    archive.delete_objects(&snapshots).await?;
    archive.delete_objects(&log).await?;
    // An `ArchiveObject` from a listing can stand for several consecutive log objects.
    let deleted_objects = objects.iter().map(|object| object.count as usize).sum();

    // An unreadable manifest may refer to any file, so delete no files.
    if usage.has_unreadable_manifest {
        return Ok(deleted_objects);
    }

    let old_claims = scan.files.claims.iter().filter(|(_, written)| *written < claimed_before);
    for (path, _) in old_claims {
        if let Some(hashes) = claim::read(archive, path).await? {
            unused_files.extend(hashes.into_iter().filter(|hash| usage.is_unused(hash)));
            claims_to_delete.push(path.clone());
        }
    }

    archive.delete(unused_files.iter().map(|hash| format!("{FILES}/{hash}")).collect()).await?;
    archive.delete(claims_to_delete).await?;
    Ok(deleted_objects + unused_files.len())
}

/// The files that the remaining snapshots use after a deletion.
struct FileUsage<'a> {
    scan: &'a ArchiveScan,
    used_hashes: HashSet<&'a str>,
    has_unreadable_manifest: bool,
}

impl<'a> FileUsage<'a> {
    fn after_deleting(snapshots: &[&ArchiveObject], scan: &'a ArchiveScan) -> Self {
        let deleted: HashSet<_> = snapshots.iter().map(ToString::to_string).collect();
        let remaining = scan.manifests.iter().filter(|(path, _)| !deleted.contains(*path));

        let mut usage = Self { scan, used_hashes: HashSet::new(), has_unreadable_manifest: false };
        for (_, manifest) in remaining {
            match manifest {
                Ok(manifest) => {
                    let hashes = manifest.files.iter().map(|file| file.blake3.as_str());
                    usage.used_hashes.extend(hashes);
                }
                Err(_) => usage.has_unreadable_manifest = true,
            }
        }
        usage
    }

    /// Returns the hashes of the unused files that these snapshots list.
    fn unused_files_of(&self, snapshots: &[&ArchiveObject]) -> BTreeSet<String> {
        let manifests = snapshots.iter().filter_map(|snapshot| self.scan.manifest(snapshot));
        let files = manifests.flat_map(|manifest| &manifest.files);
        files.map(|file| file.blake3.clone()).filter(|hash| self.is_unused(hash)).collect()
    }

    /// Returns whether a file exists although no readable remaining manifest lists it.
    fn is_unused(&self, hash: &str) -> bool {
        !self.used_hashes.contains(hash) && self.scan.files.by_hash.contains_key(hash)
    }
}
