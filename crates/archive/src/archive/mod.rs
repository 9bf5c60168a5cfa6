//! Wraps the object store (a bucket or directory) that holds an archive, and counts every request
//! in a metric. `listing.rs` and `reading.rs` add the methods that list and download objects.
//!
//! Reads are retried here if `ArchiveHandle::retrying` enables that. The archiver does not enable
//! it, because it retries whole steps itself.

mod listing;
mod reading;

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use kvstore_storage::ArchiveSource;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt as _};

pub(crate) use self::{listing::StoredFiles, reading::parts};
use crate::{
    error::ArchiveError,
    limits::{READ_RETRY_TIMEOUT, READ_RETRY_WAIT},
    manifest::{FILES, is_hash},
    object::{ArchiveObject, STORE_SUBDIRS, is_store},
};

/// The name of the archive marker, an empty object that the first startup writes. If the marker is
/// missing later, the location was unmounted or emptied.
pub(crate) const MARKER: &str = "kvstore-archive";
pub(crate) const REQUESTS_METRIC: &str = "kvstore_archive_requests_total";

/// A handle to the archive at one location. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct ArchiveHandle {
    objects: Arc<dyn ObjectStore>,
    location: Arc<str>,
    /// Returns whether a read that failed with this error should be retried.
    is_transient: fn(&object_store::Error) -> bool,
    /// Whether a read has ever received a response. Until then, a failed read is not retried.
    has_responded: Arc<AtomicBool>,
    is_directory: bool,
}

/// Returns whether a local directory looks like an archive, even an incomplete one.
#[must_use]
pub fn is_archive(dir: &std::path::Path) -> bool {
    let has_store = file_names(dir).any(|name| {
        is_store(&name) && STORE_SUBDIRS.iter().any(|subdir| dir.join(&name).join(subdir).is_dir())
    });
    has_store || file_names(&dir.join(FILES)).any(|name| is_hash(&name))
}

impl ArchiveHandle {
    /// Creates a handle. `location` identifies the archive in messages, and is stored so that later
    /// startups can recognize it.
    #[must_use]
    pub fn new(objects: Arc<dyn ObjectStore>, location: &str) -> Self {
        Self {
            objects,
            location: location.into(),
            is_transient: |_| false,
            has_responded: Arc::default(),
            is_directory: false,
        }
    }

    /// Marks the location as a local directory. If the archiver later finds the directory empty, it
    /// reports an error instead of starting a new archive, because the directory may be a mount
    /// point whose disk is not mounted.
    #[must_use]
    pub fn as_local_directory(self) -> Self {
        Self { is_directory: true, ..self }
    }

    pub(crate) const fn is_directory(&self) -> bool {
        self.is_directory
    }

    /// Enables retries of transient read errors, for long operations such as a restore or a check.
    /// Retries only start after the object store has responded once, and are limited in time.
    #[must_use]
    pub fn retrying(self, is_transient: fn(&object_store::Error) -> bool) -> Self {
        Self { is_transient, ..self }
    }

    /// Returns whether the store `source` has not archived to this location before.
    #[must_use]
    pub fn is_new_to(&self, source: &dyn ArchiveSource) -> bool {
        source.saved_location().as_deref() != Some(self.location())
    }

    pub(crate) async fn exists(&self, path: &str) -> Result<bool, ArchiveError> {
        count_request("get");
        match self.objects.head(&path.into()).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the location as it appears in messages.
    #[must_use]
    pub fn location(&self) -> &str {
        &self.location
    }

    pub(crate) async fn put(&self, path: String, contents: Bytes) -> Result<(), ArchiveError> {
        count_request("put");
        self.objects.put(&path.into(), contents.into()).await?;
        Ok(())
    }

    pub(crate) async fn begin_multipart_upload(
        &self,
        path: String,
    ) -> Result<Box<dyn MultipartUpload>, ArchiveError> {
        count_request("put");
        Ok(self.objects.put_multipart(&path.into()).await?)
    }

    /// Deletes objects in the given order, ignoring those that do not exist.
    pub(crate) async fn delete(&self, paths: Vec<String>) -> Result<(), ArchiveError> {
        if paths.is_empty() {
            return Ok(());
        }

        count_request("delete");
        let paths = stream::iter(paths.into_iter().map(|path| Ok(path.into())));
        let mut deleted = self.objects.delete_stream(paths.boxed());

        while let Some(result) = deleted.next().await {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Deletes objects in the given order. For a [merged object](crate::merge), this lists and
    /// deletes the stored log objects that it stands for.
    pub(crate) async fn delete_objects(
        &self,
        objects: &[&ArchiveObject],
    ) -> Result<(), ArchiveError> {
        let mut paths = Vec::new();
        for object in objects {
            if !object.is_merged() {
                paths.push(object.to_string());
                continue;
            }

            let listed = self.list_log_from(&object.store, object.first()).await?;
            let covered = listed.iter().filter(|part| object.covers(part.last));
            paths.extend(covered.map(ArchiveObject::to_string));

            // Delete after each expansion, so that the paths of a long log are never all in memory.
            self.delete(std::mem::take(&mut paths)).await?;
        }

        self.delete(paths).await
    }

    async fn read_with_retries<T, F>(
        &self,
        operation: &'static str,
        request: impl Fn() -> F,
    ) -> Result<T, ArchiveError>
    where
        F: Future<Output = Result<T, ArchiveError>>,
    {
        let mut first_failure = None;
        loop {
            count_request(operation);
            let result = request().await;
            let Err(ArchiveError::Storage(error)) = result else {
                // A missing or invalid object also proves that the object store responds.
                self.has_responded.store(true, Ordering::Relaxed);
                return result;
            };

            let failing_since = first_failure.get_or_insert_with(Instant::now);
            let may_retry = failing_since.elapsed() < READ_RETRY_TIMEOUT
                && (self.is_transient)(&error)
                && self.has_responded.load(Ordering::Relaxed);
            if !may_retry {
                return Err(error.into());
            }

            tokio::time::sleep(READ_RETRY_WAIT).await;
        }
    }
}

pub(crate) fn count_request(operation: &'static str) {
    metrics::counter!(REQUESTS_METRIC, "operation" => operation).increment(1);
}

/// Returns the names in a local directory, skipping whatever cannot be read or is not UTF-8.
fn file_names(dir: &std::path::Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok())
}
