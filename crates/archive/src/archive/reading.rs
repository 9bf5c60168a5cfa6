//! Downloads log objects, manifests and data files from an archive.

use std::ops::Range;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryFutureExt as _, stream};
use kvstore_storage::LogRecord;
use object_store::{GetResult, ObjectStoreExt as _};
use tokio_util::task::AbortOnDropHandle;

use super::ArchiveHandle;
use crate::{
    error::ArchiveError,
    limits::{DOWNLOADS_IN_FLIGHT, PART_BYTES},
    log_object,
    manifest::{ManifestFile, SnapshotManifest},
    object::ArchiveObject,
};

impl ArchiveHandle {
    pub(crate) async fn read_log(
        &self,
        object: &ArchiveObject,
    ) -> Result<Vec<LogRecord>, ArchiveError> {
        log_object::decode(object, &self.get(&object.to_string()).await?)
    }

    pub(crate) async fn read_manifest(
        &self,
        object: &ArchiveObject,
    ) -> Result<SnapshotManifest, ArchiveError> {
        SnapshotManifest::decode(object, &self.get(&object.to_string()).await?)
    }

    /// Streams the records of the given objects in order, downloading several objects concurrently.
    pub(crate) fn read_logs(
        &self,
        objects: Vec<ArchiveObject>,
    ) -> impl Stream<Item = Result<Vec<LogRecord>, ArchiveError>> + use<> {
        let archive = self.clone();
        in_order(objects.into_iter().map(move |object| {
            let archive = archive.clone();
            async move { archive.read_log(&object).await }
        }))
    }

    /// Streams the parts of the given files in order, downloading several parts concurrently. Use
    /// [`parts`] to determine which parts belong to each file.
    pub(crate) fn read_files(
        &self,
        files: Vec<ManifestFile>,
    ) -> impl Stream<Item = Result<Bytes, ArchiveError>> + use<> {
        let archive = self.clone();
        let ranges = files
            .into_iter()
            .flat_map(|file| parts(file.bytes).map(move |range| (file.clone(), range)));

        in_order(ranges.map(move |(file, range)| {
            let archive = archive.clone();
            async move { archive.read_part(&file, range).await }
        }))
    }

    async fn read_part(
        &self,
        file: &ManifestFile,
        range: Range<u64>,
    ) -> Result<Bytes, ArchiveError> {
        let path = file.path().into();
        self.read_with_retries("get", || {
            self.objects
                .get_range(&path, range.clone())
                .map_err(|error| map_not_found(error, file.label()))
        })
        .await
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Bytes, ArchiveError> {
        let path = path.into();
        self.read_with_retries("get", || {
            self.objects
                .get(&path)
                .and_then(GetResult::bytes)
                .map_err(|error| map_not_found(error, path.to_string()))
        })
        .await
    }
}

/// Returns the byte ranges of the parts of a file with this size.
pub(crate) fn parts(bytes: u64) -> impl Iterator<Item = Range<u64>> {
    (0..bytes.div_ceil(PART_BYTES))
        .map(move |part| part * PART_BYTES..bytes.min((part + 1) * PART_BYTES))
}

/// Runs downloads as separate tasks, so that they continue while the consumer writes to disk.
/// Yields the results in order.
fn in_order<T: Send + 'static>(
    downloads: impl Iterator<Item = impl Future<Output = Result<T, ArchiveError>> + Send + 'static>,
) -> impl Stream<Item = Result<T, ArchiveError>> {
    let tasks =
        stream::iter(downloads.map(|download| AbortOnDropHandle::new(tokio::spawn(download))));
    tasks.buffered(DOWNLOADS_IN_FLIGHT).map(|joined| joined.map_err(ArchiveError::local)?)
}

fn map_not_found(error: object_store::Error, label: String) -> ArchiveError {
    if matches!(error, object_store::Error::NotFound { .. }) {
        ArchiveError::Missing(label)
    } else {
        error.into()
    }
}
