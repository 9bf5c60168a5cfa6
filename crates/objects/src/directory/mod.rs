//! An [`ObjectStore`] backed by a directory, for an archive on another disk or a network share.
//! Each object is a file that is synced before it is renamed into place.
//!
//! `object_store`'s `LocalFileSystem` is unsuitable. It recreates a missing root directory, lists a
//! missing root as empty, fails on `lost+found`, and never deletes the files of uploads that were
//! interrupted by a kill.

mod files;
mod listing;

use std::{fmt, fs::File, ops::Range, os::unix::fs::FileExt, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{
    FutureExt, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use object_store::{
    Attributes, CopyOptions, Error, Extensions, GetOptions, GetResult, GetResultPayload,
    ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMode, PutMultipartOptions, PutOptions,
    PutPayload, PutResult, Result, UploadPart, path::Path,
};
use tempfile::TempPath;

use self::files::ObjectFiles;
use crate::location::LocationError;

const READ_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Clone)]
pub(crate) struct DirectoryStore(Arc<ObjectFiles>);

impl DirectoryStore {
    pub(crate) fn open(root: &std::path::Path) -> Result<Self, LocationError> {
        ObjectFiles::open(root).map(|files| Self(Arc::new(files)))
    }

    async fn blocking<T: Send + 'static>(
        self,
        work: impl FnOnce(&ObjectFiles) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        tokio::task::spawn_blocking(move || work(&self.0)).await?
    }

    /// Streams a range of a file in chunks of at most `READ_BYTES_MAX`.
    fn read_chunks(&self, file: File, range: Range<u64>) -> BoxStream<'static, Result<Bytes>> {
        let directory = self.clone();
        let file = Arc::new(file);
        let end = range.end;

        let offsets = stream::iter(range.step_by(READ_BYTES_MAX as usize));
        let chunks = offsets.then(move |offset| {
            let file = Arc::clone(&file);
            directory.clone().blocking(move |files| {
                let mut chunk = vec![0; (end - offset).min(READ_BYTES_MAX) as usize];
                file.read_exact_at(&mut chunk, offset)
                    .map_err(|error| files.failure("read", &error))?;
                Ok(Bytes::from(chunk))
            })
        });
        chunks.boxed()
    }

    fn unsupported(&self, operation: &str) -> Error {
        Error::NotImplemented { operation: operation.into(), implementer: self.to_string() }
    }
}

impl fmt::Display for DirectoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.root().display().fmt(f)
    }
}

#[async_trait]
impl ObjectStore for DirectoryStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        if options.mode != PutMode::Overwrite {
            return Err(self.unsupported("a conditional write"));
        }

        let location = location.clone();
        let put = self.clone().blocking(move |files| {
            let (file, staged) = files.stage()?;
            files.write(&file, 0, &payload)?;
            files.publish(&file, staged, &location)
        });
        put.await.map(|()| empty_put_result())
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let (file, staged) = self.clone().blocking(ObjectFiles::stage).await?;
        Ok(Box::new(DirectoryUpload {
            directory: self.clone(),
            location: location.clone(),
            file: Arc::new(file),
            staged: Some(staged),
            length: 0,
        }))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let location = location.clone();
        let (file, meta) = self.clone().blocking(move |files| files.open_object(location)).await?;
        options.check_preconditions(&meta)?;

        let range = match options.range {
            Some(range) => range
                .as_range(meta.size)
                .map_err(|source| Error::Generic { store: "archive", source: source.into() })?,
            None => 0..meta.size,
        };

        Ok(GetResult {
            payload: GetResultPayload::Stream(self.read_chunks(file, range.clone())),
            meta,
            range,
            attributes: Attributes::new(),
            extensions: Extensions::new(),
        })
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let directory = self.clone();
        locations
            .and_then(move |location| {
                directory.clone().blocking(|files| files.delete(&location).map(|()| location))
            })
            .boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_with_offset(prefix, &Path::default())
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let prefix = prefix.cloned().unwrap_or_default();
        let offset = offset.clone();
        let objects = self.clone().blocking(move |files| files.list(&prefix, &offset));
        stream::once(objects).map_ok(|objects| stream::iter(objects).map(Ok)).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let prefix = prefix.cloned().unwrap_or_default();
        self.clone().blocking(move |files| files.list_level(&prefix)).await
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(self.unsupported("a copy"))
    }
}

/// A multipart upload. Its staging file is deleted unless the upload completes.
#[derive(Debug)]
struct DirectoryUpload {
    directory: DirectoryStore,
    location: Path,
    file: Arc<File>,
    /// `None` once the upload has been completed or aborted.
    staged: Option<TempPath>,
    length: u64,
}

#[async_trait]
impl MultipartUpload for DirectoryUpload {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        let file = Arc::clone(&self.file);
        let offset = self.length;
        self.length += part.content_length() as u64;
        self.directory.clone().blocking(move |files| files.write(&file, offset, &part)).boxed()
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let staged = self.staged.take().ok_or_else(|| {
            self.directory.unsupported("completing an upload that was already completed or aborted")
        })?;

        let file = Arc::clone(&self.file);
        let location = self.location.clone();
        self.directory
            .clone()
            .blocking(move |files| files.publish(&file, staged, &location))
            .await?;
        Ok(empty_put_result())
    }

    async fn abort(&mut self) -> Result<()> {
        let staged = self.staged.take();
        Ok(tokio::task::spawn_blocking(|| drop(staged)).await?)
    }
}

fn empty_put_result() -> PutResult {
    PutResult { e_tag: None, version: None, extensions: Extensions::new() }
}
