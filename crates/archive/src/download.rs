//! Downloads the snapshot files and log objects of a restore plan into a sink, and verifies them.
//!
//! The plan has the number of the last record to apply from each log object, and the *sink* builds
//! the restored store. If an object is missing or corrupt, `download` returns that object, so that
//! the caller can try another plan that avoids it.

use std::{
    fs::File,
    io::Write as _,
    path::Path,
    pin::{Pin, pin},
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use kvstore_storage::RestoreSink;

use crate::{
    archive::{ArchiveHandle, parts},
    error::ArchiveError,
    manifest::ManifestFile,
    object::ArchiveObject,
    restore_plan::RestorePlan,
};

/// The download progress of a restore. It restarts at 0 if the restore is planned again.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestoreProgress {
    pub bytes: u64,
    pub bytes_expected: u64,
}

pub(crate) struct DownloadTotals {
    pub(crate) files: usize,
    pub(crate) bytes: u64,
}

pub(crate) struct DownloadFailure {
    pub(crate) error: ArchiveError,
    /// The object that the next plan must avoid.
    pub(crate) object: ArchiveObject,
}

/// Downloads a plan into the sink. `earlier_errors` contains the errors of earlier attempts.
pub(crate) async fn download(
    archive: &ArchiveHandle,
    plan: &RestorePlan<'_>,
    earlier_errors: &[ArchiveError],
    sink: &mut impl RestoreSink,
    report: &mut dyn FnMut(RestoreProgress),
) -> Result<DownloadTotals, Box<DownloadFailure>> {
    let files = usable_files(archive, plan.snapshot, earlier_errors)
        .await
        .map_err(|error| failed(error, plan.snapshot))?;

    let file_sizes = files.iter().map(|file| file.bytes);
    let log_sizes = plan.log.iter().map(|(object, _)| object.bytes);
    let bytes_expected = file_sizes.chain(log_sizes).sum();
    let mut progress =
        ProgressReporter { progress: RestoreProgress { bytes: 0, bytes_expected }, report };

    write_files(archive, &files, sink, &mut progress)
        .await
        .map_err(|error| failed(error, plan.snapshot))?;
    replay_log(archive, plan, sink, &mut progress).await?;

    Ok(DownloadTotals { files: files.len(), bytes: bytes_expected })
}

/// Passes the parts of the next file in a download stream to `consume`, and verifies the file's
/// BLAKE3 hash. If a part is missing or corrupt, the remaining parts are still taken from the
/// stream, so that the caller can continue with the next file.
pub(crate) async fn receive_and_verify_file(
    file: &ManifestFile,
    mut downloads: Pin<&mut impl Stream<Item = Result<Bytes, ArchiveError>>>,
    mut consume: impl FnMut(&[u8]) -> Result<(), ArchiveError>,
) -> Result<(), ArchiveError> {
    let mut hasher = blake3::Hasher::new();
    let mut failure = None;
    for _ in parts(file.bytes) {
        match next_download(downloads.as_mut()).await {
            Ok(part) => {
                hasher.update(&part);
                consume(&part)?;
            }
            Err(error) if error.affects_one_object() => failure = Some(error),
            Err(error) => return Err(error),
        }
    }

    if let Some(error) = failure {
        return Err(error);
    }
    if hasher.finalize().to_hex().as_str() != file.blake3 {
        let reason = "its content does not match its BLAKE3 hash";
        return Err(ArchiveError::corrupt(&file.label(), &reason));
    }
    Ok(())
}

/// Returns the next item of a stream that must yield one item for each requested download.
pub(crate) async fn next_download<T>(
    mut downloads: Pin<&mut impl Stream<Item = Result<T, ArchiveError>>>,
) -> Result<T, ArchiveError> {
    downloads.next().await.ok_or_else(|| ArchiveError::internal("the downloads ended early"))?
}

struct ProgressReporter<'a> {
    progress: RestoreProgress,
    report: &'a mut dyn FnMut(RestoreProgress),
}

impl ProgressReporter<'_> {
    fn advance(&mut self, bytes: u64) {
        self.progress.bytes += bytes;
        (self.report)(self.progress);
    }
}

/// Returns the files of a snapshot, unless one of them is known to be missing or corrupt.
async fn usable_files(
    archive: &ArchiveHandle,
    snapshot: &ArchiveObject,
    earlier_errors: &[ArchiveError],
) -> Result<Vec<ManifestFile>, ArchiveError> {
    let files = archive.read_manifest(snapshot).await?.files;
    let stored = archive.list_files().await?;
    for file in &files {
        stored.verify(file)?;
    }

    // Snapshots share files, so fail early instead of downloading a file that is known to be
    // corrupt.
    for error in earlier_errors {
        if let ArchiveError::Corrupt { object, reason } = error
            && files.iter().any(|file| file.label() == *object)
        {
            return Err(ArchiveError::corrupt(object, reason));
        }
    }

    Ok(files)
}

async fn write_files(
    archive: &ArchiveHandle,
    files: &[ManifestFile],
    sink: &mut impl RestoreSink,
    progress: &mut ProgressReporter<'_>,
) -> Result<(), ArchiveError> {
    let dir = sink.begin().map_err(ArchiveError::unwritable)?;

    let mut downloads = pin!(archive.read_files(files.to_vec()));
    for file in files {
        write_file(&dir, file, downloads.as_mut(), progress).await?;
    }
    Ok(())
}

async fn write_file(
    dir: &Path,
    file: &ManifestFile,
    downloads: Pin<&mut impl Stream<Item = Result<Bytes, ArchiveError>>>,
    progress: &mut ProgressReporter<'_>,
) -> Result<(), ArchiveError> {
    let mut out = File::create_new(dir.join(&file.name)).map_err(ArchiveError::unwritable)?;

    receive_and_verify_file(file, downloads, |part| {
        progress.advance(part.len() as u64);
        out.write_all(part).map_err(ArchiveError::unwritable)
    })
    .await?;

    out.sync_all().map_err(ArchiveError::unwritable)
}

/// Appends the records after the plan's snapshot to the sink.
async fn replay_log(
    archive: &ArchiveHandle,
    plan: &RestorePlan<'_>,
    sink: &mut impl RestoreSink,
    progress: &mut ProgressReporter<'_>,
) -> Result<(), Box<DownloadFailure>> {
    let objects = plan.log.iter().map(|(object, _)| (*object).clone()).collect();
    let mut downloads = pin!(archive.read_logs(objects));

    let mut last_applied = plan.snapshot.last.number;
    for &(object, last_wanted) in &plan.log {
        let records =
            next_download(downloads.as_mut()).await.map_err(|error| failed(error, object))?;

        // An object may begin with records that the snapshot or the previous object already
        // contained.
        let wanted = last_applied + 1..=last_wanted;
        for record in records.iter().filter(|record| wanted.contains(&record.id.number)) {
            sink.append(record).map_err(|error| failed(ArchiveError::unwritable(error), object))?;
        }

        last_applied = last_wanted;
        progress.advance(object.bytes);
    }
    Ok(())
}

fn failed(error: ArchiveError, object: &ArchiveObject) -> Box<DownloadFailure> {
    Box::new(DownloadFailure { error, object: object.clone() })
}
