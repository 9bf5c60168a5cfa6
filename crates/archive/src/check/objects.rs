//! Downloads every manifest, data file and log object of an archive for `check`, and collects the
//! errors of those that are corrupt or missing.

use std::{collections::BTreeMap, pin::pin};

use kvstore_storage::{CheckObserver, CheckProgress};

use crate::{
    archive::ArchiveHandle,
    download::{next_download, receive_and_verify_file},
    error::ArchiveError,
    manifest::ManifestFile,
    object::ArchiveObject,
};

/// The advice for a corrupt file. The operator must delete the file, because a server never uploads
/// a file again while the archive has one with the right name and size.
pub(super) const FILE_REMEDY: &str = "Later snapshots would reuse the corrupt file. Delete it \
    and restart the server, or delete it and run `kvstore archive snapshot`";

/// An error in one object, and the paths of the log objects or manifests that are unusable because
/// of it.
pub(super) struct ObjectError {
    pub(super) error: ArchiveError,
    pub(super) affected: Vec<String>,
}

pub(super) struct VerifiedObjects {
    pub(super) read: CheckProgress,
    pub(super) errors: Vec<ObjectError>,
}

/// Downloads and verifies `objects`, and the files that their manifests list.
pub(super) async fn verify_objects(
    archive: &ArchiveHandle,
    objects: &[ArchiveObject],
    observer: &mut dyn CheckObserver,
) -> Result<VerifiedObjects, ArchiveError> {
    let log: Vec<_> = objects.iter().filter(|object| object.is_log()).cloned().collect();
    let snapshots = objects.iter().filter(|object| object.is_snapshot());

    let mut checker =
        ArchiveChecker { archive, observer, read: CheckProgress::default(), errors: Vec::new() };
    checker.read.items_expected = log.len() as u64;
    checker.check_snapshots(snapshots).await?;
    checker.check_log(log).await?;

    Ok(VerifiedObjects { read: checker.read, errors: checker.errors })
}

/// A file and the paths of the manifests that list it.
struct ListedFile {
    file: ManifestFile,
    manifests: Vec<String>,
}

struct ArchiveChecker<'a> {
    archive: &'a ArchiveHandle,
    observer: &'a mut dyn CheckObserver,
    read: CheckProgress,
    errors: Vec<ObjectError>,
}

impl ArchiveChecker<'_> {
    async fn check_snapshots(
        &mut self,
        snapshots: impl Iterator<Item = &ArchiveObject>,
    ) -> Result<(), ArchiveError> {
        let files = self.read_manifests(snapshots).await?;

        let stored = self.archive.list_files().await?;
        let mut present = Vec::new();
        for listed in files.into_values() {
            match stored.verify(&listed.file) {
                Ok(()) => present.push(listed),
                Err(error) => self.record_error(error, listed.manifests)?,
            }
        }

        self.read.items_expected += present.len() as u64;
        self.check_files(present).await
    }

    /// Returns the files that the intact manifests list, by hash.
    async fn read_manifests(
        &mut self,
        snapshots: impl Iterator<Item = &ArchiveObject>,
    ) -> Result<BTreeMap<String, ListedFile>, ArchiveError> {
        let mut files = BTreeMap::new();
        for snapshot in snapshots {
            let manifest = match self.archive.read_manifest(snapshot).await {
                Ok(manifest) => manifest,
                Err(error) => {
                    self.record_error(error, vec![snapshot.to_string()])?;
                    continue;
                }
            };

            for file in manifest.files {
                let listed = files
                    .entry(file.blake3.clone())
                    .or_insert(ListedFile { file, manifests: Vec::new() });
                listed.manifests.push(snapshot.to_string());
            }
        }
        Ok(files)
    }

    async fn check_files(&mut self, files: Vec<ListedFile>) -> Result<(), ArchiveError> {
        let requested = files.iter().map(|listed| listed.file.clone()).collect();
        let mut downloads = pin!(self.archive.read_files(requested));

        for ListedFile { file, manifests } in files {
            // Only the hash is checked, so the content is discarded.
            let received = receive_and_verify_file(&file, downloads.as_mut(), |_| Ok(())).await;
            if let Err(error) = received {
                self.record_error(with_file_remedy(error), manifests)?;
            }
            self.advance(file.bytes);
        }
        Ok(())
    }

    async fn check_log(&mut self, objects: Vec<ArchiveObject>) -> Result<(), ArchiveError> {
        let mut downloads = pin!(self.archive.read_logs(objects.clone()));
        for object in objects {
            if let Err(error) = next_download(downloads.as_mut()).await {
                self.record_error(error, vec![object.to_string()])?;
            }
            self.advance(object.bytes);
        }
        Ok(())
    }

    /// Records an error that affects only one object. Any other error ends the check.
    fn record_error(
        &mut self,
        error: ArchiveError,
        affected: Vec<String>,
    ) -> Result<(), ArchiveError> {
        if !error.affects_one_object() {
            return Err(error);
        }
        self.errors.push(ObjectError { error, affected });
        Ok(())
    }

    fn advance(&mut self, bytes: u64) {
        self.read.items += 1;
        self.read.bytes += bytes;
        self.observer.progress(self.read);
    }
}

fn with_file_remedy(error: ArchiveError) -> ArchiveError {
    match error {
        ArchiveError::Corrupt { object, reason } => {
            ArchiveError::Corrupt { object, reason: format!("{reason}. {FILE_REMEDY}") }
        }
        other => other,
    }
}
