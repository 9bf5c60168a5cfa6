//! Hashes and uploads one file of a checkpoint, using a multipart upload for a large file. The
//! content is hashed again during the upload, and the object is only stored if that hash matches
//! its name.

use std::{
    fs::File,
    io::{self, Read as _},
    path::Path,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream::FuturesUnordered};
use kvstore_storage::background::IoThrottle;
use kvstore_types::{backup::BackupFile, limits::BACKUP_PIECE_BYTES};
use object_store::{MultipartUpload, UploadPart};
use tokio_util::sync::CancellationToken;

use super::{backoff::ArchiverBackoff, context::ArchiverContext};
use crate::{
    archive::{count_request, parts},
    error::ArchiveError,
    limits::{FILE_ATTEMPTS_MAX, PART_BYTES, PARTS_IN_FLIGHT},
    manifest::ManifestFile,
};

/// The timeout for aborting a failed multipart upload.
const ABORT_TIMEOUT: Duration = Duration::from_millis(500);
/// A failed upload waits only as long as the backoff itself requires.
const NO_MINIMUM_DELAY: Duration = Duration::ZERO;

/// Computes the hash of a file. This blocks the calling thread.
pub(super) fn hash_file(
    dir: &Path,
    file: &BackupFile,
    throttle: &mut IoThrottle,
) -> Result<ManifestFile, ArchiveError> {
    let mut reader = FileReader::open(dir, &file.name)?;
    for offset in (0..file.bytes).step_by(BACKUP_PIECE_BYTES) {
        let chunk = reader.read((file.bytes - offset).min(BACKUP_PIECE_BYTES as u64))?;
        throttle.wait_blocking(chunk.len() as u64).map_err(ArchiveError::local)?;
    }

    Ok(ManifestFile { name: file.name.clone(), bytes: file.bytes, blake3: reader.hash() })
}

/// Uploads a file, retrying after object store errors. Reading the file blocks the calling thread.
pub(super) async fn upload_file(
    context: &ArchiverContext,
    dir: &Path,
    file: &ManifestFile,
    throttle: &mut IoThrottle,
    stop: &CancellationToken,
) -> Result<(), ArchiveError> {
    let mut backoff = ArchiverBackoff::default();
    loop {
        let result = attempt_upload(context, dir, file, throttle, stop, &mut backoff).await;

        let attempts = backoff.failures() + 1;
        match result {
            Err(error @ ArchiveError::Storage(_)) if attempts < FILE_ATTEMPTS_MAX => {
                context.status.lock().snapshot_problem = Some(error.to_string());
                backoff.fail(context, NO_MINIMUM_DELAY);
            }
            result => return result,
        }
    }
}

/// Waits for the backoff and makes one attempt, whose multipart upload is aborted if it fails.
async fn attempt_upload(
    context: &ArchiverContext,
    dir: &Path,
    file: &ManifestFile,
    throttle: &mut IoThrottle,
    stop: &CancellationToken,
    backoff: &mut ArchiverBackoff,
) -> Result<(), ArchiveError> {
    let mut multipart = None;
    let attempt = async {
        backoff.wait(context).await;
        let reader = FileReader::open(dir, &file.name)?;
        upload(context, reader, file, throttle, &mut multipart).await
    };
    let result = stop
        .run_until_cancelled(attempt)
        .await
        .unwrap_or_else(|| Err(ArchiveError::local("the upload was canceled")));

    if result.is_err()
        && let Some(mut multipart) = multipart
    {
        // If the abort fails, a bucket lifecycle rule must remove the uploaded parts.
        let _ = tokio::time::timeout(ABORT_TIMEOUT, multipart.abort()).await;
    }
    result
}

/// Sends the content of a file. A multipart upload is left in `multipart`, so that the caller can
/// abort it even if this future is canceled.
async fn upload(
    context: &ArchiverContext,
    mut reader: FileReader<'_>,
    file: &ManifestFile,
    throttle: &mut IoThrottle,
    multipart: &mut Option<Box<dyn MultipartUpload>>,
) -> Result<(), ArchiveError> {
    if file.bytes <= PART_BYTES {
        throttle.wait(file.bytes).await.map_err(ArchiveError::local)?;
        let contents = reader.read(file.bytes)?;
        reader.verify_hash(file)?;
        return context.archive.put(file.path(), contents).await;
    }

    let upload = multipart.insert(context.archive.begin_multipart_upload(file.path()).await?);
    upload_parts(upload.as_mut(), &mut reader, file.bytes, throttle).await?;
    reader.verify_hash(file)?;

    count_request("put");
    upload.complete().await?;
    Ok(())
}

/// Uploads `bytes` bytes from `reader`, with up to `PARTS_IN_FLIGHT` parts at a time.
async fn upload_parts(
    upload: &mut dyn MultipartUpload,
    reader: &mut FileReader<'_>,
    bytes: u64,
    throttle: &mut IoThrottle,
) -> Result<(), ArchiveError> {
    let mut in_flight = FuturesUnordered::new();
    for range in parts(bytes) {
        let part_bytes = range.end - range.start;

        wait_for_turn(&mut in_flight, throttle, part_bytes).await?;

        count_request("put");
        let part = reader.read(part_bytes)?;
        in_flight.push(upload.put_part(part.into()));
    }

    in_flight.try_collect::<()>().await?;
    Ok(())
}

/// Waits until fewer than `PARTS_IN_FLIGHT` parts are being sent and the rate limit allows `bytes`
/// more. The parts in flight keep making progress during the wait.
async fn wait_for_turn(
    in_flight: &mut FuturesUnordered<UploadPart>,
    throttle: &mut IoThrottle,
    bytes: u64,
) -> Result<(), ArchiveError> {
    let mut throttled = std::pin::pin!(throttle.wait(bytes));
    loop {
        tokio::select! {
            sent = in_flight.try_next(), if !in_flight.is_empty() => {
                sent?;
            }
            waited = &mut throttled, if in_flight.len() < PARTS_IN_FLIGHT => {
                return waited.map_err(ArchiveError::local);
            }
        }
    }
}

/// Reads a file sequentially and hashes its content.
struct FileReader<'a> {
    name: &'a str,
    file: File,
    hasher: blake3::Hasher,
}

impl<'a> FileReader<'a> {
    fn open(dir: &Path, name: &'a str) -> Result<Self, ArchiveError> {
        Ok(Self {
            name,
            file: File::open(dir.join(name)).map_err(|error| unreadable(name, &error))?,
            hasher: blake3::Hasher::new(),
        })
    }

    fn read(&mut self, bytes: u64) -> Result<Bytes, ArchiveError> {
        let mut chunk = vec![0; usize::try_from(bytes).map_err(ArchiveError::local)?];
        self.file.read_exact(&mut chunk).map_err(|error| unreadable(self.name, &error))?;
        self.hasher.update(&chunk);
        Ok(chunk.into())
    }

    fn hash(&self) -> String {
        self.hasher.finalize().to_hex().to_string()
    }

    fn verify_hash(&self, file: &ManifestFile) -> Result<(), ArchiveError> {
        if self.hash() == file.blake3 {
            Ok(())
        } else {
            Err(unreadable(self.name, &io::Error::other("its content changed between two reads")))
        }
    }
}

fn unreadable(name: &str, error: &io::Error) -> ArchiveError {
    ArchiveError::Local(format!(
        "cannot read the storage engine file {name}: {error}. Check the data disk (dmesg)"
    ))
}
