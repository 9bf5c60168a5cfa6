//! Wraps an object store with the operations that the archive needs, and counts every request in a
//! metric. Reads are retried here if `ArchiveHandle::retrying` enables that. The archiver does not
//! enable it, because it retries whole steps itself.
//!
//! A *store* is one kvstore database, and the *object store* is the bucket or directory that holds
//! the archive. Each store has its own prefix for its log objects, snapshot manifests and gap
//! markers. The data files of all snapshots share `files/`, and are named after their hashes.

use std::{
    collections::HashMap,
    fs,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream};
use kvstore_storage::{ArchiveSource, LogRecord};
use kvstore_types::Timestamp;
use object_store::{
    GetResult, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt as _, path::Path,
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    error::ArchiveError,
    limits::{
        DOWNLOADS_IN_FLIGHT, LOG_TAIL_OBJECTS_MAX, PART_BYTES, READ_RETRY_TIMEOUT, READ_RETRY_WAIT,
    },
    log_object,
    manifest::{CLAIM_SUFFIX, FILES, ManifestFile, SnapshotManifest, is_hash},
    merge::push_merging,
    object::{ArchiveObject, LOG, ParsedPath, STORE_SUBDIRS, is_store, log_offset},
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

/// The contents of `files/`.
#[derive(Debug, Default)]
pub(crate) struct StoredFiles {
    pub(crate) by_hash: HashMap<String, StoredFile>,
    /// The path and upload time of each claim. A claim is an object that lists files that kvstore
    /// uploaded (see `claim.rs`).
    pub(crate) claims: Vec<(String, Timestamp)>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredFile {
    pub(crate) bytes: u64,
    pub(crate) written: Timestamp,
}

/// The top level of an archive location.
pub(crate) struct TopLevel {
    pub(crate) has_marker: bool,
    pub(crate) stores: Vec<String>,
}

impl StoredFiles {
    /// Checks that a file from a manifest exists and has the expected size.
    pub(crate) fn verify(&self, file: &ManifestFile) -> Result<(), ArchiveError> {
        match self.by_hash.get(&file.blake3).map(|stored| stored.bytes) {
            None => Err(ArchiveError::Missing(file.label())),
            Some(bytes) if bytes != file.bytes => Err(ArchiveError::corrupt(
                &file.label(),
                &format!("its size is {bytes} bytes instead of {}", file.bytes),
            )),
            Some(_) => Ok(()),
        }
    }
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

    /// Lists all objects except those in `files/`. Skips prefixes that do not belong to a store.
    pub(crate) async fn list(&self) -> Result<Vec<ArchiveObject>, ArchiveError> {
        self.read_with_retries("list", || self.list_once(Vec::push)).await
    }

    /// Like [`list`](Self::list), but merges consecutive log objects so that a large archive needs
    /// little memory. A *merged* object exists only in the listing, so it cannot be downloaded.
    pub(crate) async fn list_merged(&self) -> Result<Vec<ArchiveObject>, ArchiveError> {
        self.read_with_retries("list", || self.list_once(push_merging)).await
    }

    /// Lists the first page of a store's log objects that start at `first_record` or later.
    pub(crate) async fn list_log_from(
        &self,
        store: &Arc<str>,
        first_record: u64,
    ) -> Result<Vec<ArchiveObject>, ArchiveError> {
        count_request("list");

        let prefix = Path::from(&**store);
        let offset = Path::from(log_offset(store, first_record));
        let log_prefix = Path::from(format!("{store}/{LOG}"));
        let listing = self.objects.list_with_offset(Some(&log_prefix), &offset);

        listing
            .take(LOG_TAIL_OBJECTS_MAX)
            .err_into()
            .try_filter_map(|meta| std::future::ready(parse(store, &prefix, &meta)))
            .try_collect()
            .await
    }

    pub(crate) async fn list_top_level(&self) -> Result<TopLevel, ArchiveError> {
        count_request("list");
        let listing = self.objects.list_with_delimiter(None).await?;

        let has_marker = listing.objects.iter().any(|object| object.location.as_ref() == MARKER);
        let prefixes = listing.common_prefixes.iter().map(ToString::to_string);
        let stores = prefixes.filter(|prefix| is_store(prefix)).collect();
        Ok(TopLevel { has_marker, stores })
    }

    /// Returns whether `files/` contains an object whose name is a content hash.
    pub(crate) async fn has_files(&self) -> Result<bool, ArchiveError> {
        count_request("list");
        let prefix = Path::from(FILES);
        let listing = self.objects.list(Some(&prefix));

        let has_hash =
            listing.try_any(|meta| std::future::ready(is_hash(relative_name(&prefix, &meta))));
        Ok(has_hash.await?)
    }

    pub(crate) async fn list_files(&self) -> Result<StoredFiles, ArchiveError> {
        self.read_with_retries("list", || self.list_files_once()).await
    }

    /// Lists the objects of every store without retrying. `push` appends an object to the result.
    async fn list_once(
        &self,
        push: fn(&mut Vec<ArchiveObject>, ArchiveObject),
    ) -> Result<Vec<ArchiveObject>, ArchiveError> {
        let top_level = self.objects.list_with_delimiter(None).await?;

        let mut objects = Vec::new();
        for prefix in top_level.common_prefixes.iter().filter(|prefix| is_store(prefix.as_ref())) {
            count_request("list");
            let store = Arc::from(prefix.as_ref());
            let mut listing = self.objects.list(Some(prefix));

            while let Some(meta) = listing.try_next().await? {
                if let Some(object) = parse(&store, prefix, &meta)? {
                    push(&mut objects, object);
                }
            }
        }

        Ok(objects)
    }

    async fn list_files_once(&self) -> Result<StoredFiles, ArchiveError> {
        let prefix = Path::from(FILES);
        let mut listing = self.objects.list(Some(&prefix));

        let mut files = StoredFiles::default();
        while let Some(meta) = listing.try_next().await? {
            let name = relative_name(&prefix, &meta);
            if is_hash(name) {
                let file = StoredFile { bytes: meta.size, written: last_modified(&meta) };
                files.by_hash.insert(name.to_owned(), file);
            } else if name.strip_suffix(CLAIM_SUFFIX).is_some_and(is_hash) {
                files.claims.push((meta.location.to_string(), last_modified(&meta)));
            }
        }

        Ok(files)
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

    /// Deletes objects in the given order. A merged object is first expanded to the stored objects
    /// that it represents.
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

/// Returns the byte ranges of the parts of a file with this size.
pub(crate) fn parts(bytes: u64) -> impl Iterator<Item = Range<u64>> {
    (0..bytes.div_ceil(PART_BYTES))
        .map(move |part| part * PART_BYTES..bytes.min((part + 1) * PART_BYTES))
}

pub(crate) fn count_request(operation: &'static str) {
    metrics::counter!(REQUESTS_METRIC, "operation" => operation).increment(1);
}

/// Returns the names in a local directory, skipping whatever cannot be read or is not UTF-8.
fn file_names(dir: &std::path::Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok())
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

/// Parses an object under the prefix of a store. Returns `None` for an object that kvstore did not
/// write.
fn parse(
    store: &Arc<str>,
    prefix: &Path,
    meta: &ObjectMeta,
) -> Result<Option<ArchiveObject>, ArchiveError> {
    match ArchiveObject::parse(store, relative_name(prefix, meta)) {
        ParsedPath::Object(object) => {
            Ok(Some(ArchiveObject { written: last_modified(meta), bytes: meta.size, ..object }))
        }
        ParsedPath::Unparsable => Err(ArchiveError::UnsupportedFormat(meta.location.to_string())),
        ParsedPath::Foreign => Ok(None),
    }
}

fn map_not_found(error: object_store::Error, label: String) -> ArchiveError {
    if matches!(error, object_store::Error::NotFound { .. }) {
        ArchiveError::Missing(label)
    } else {
        error.into()
    }
}

/// Returns the part of an object's path after `prefix`. An object whose path is the prefix itself
/// has an empty name, so it is ignored like any other object that kvstore did not write.
fn relative_name<'a>(prefix: &Path, meta: &'a ObjectMeta) -> &'a str {
    let name_start = prefix.as_ref().len() + "/".len();
    meta.location.as_ref().get(name_start..).unwrap_or_default()
}

fn last_modified(meta: &ObjectMeta) -> Timestamp {
    Timestamp::from_micros(meta.last_modified.timestamp_micros())
}
