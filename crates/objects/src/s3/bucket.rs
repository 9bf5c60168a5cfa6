//! Wraps `object_store`'s S3 client and reduces each error to its message for the operator.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use futures_util::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, stream::BoxStream};
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
    UploadPart, aws::AmazonS3, path::Path, prefix::PrefixStore,
};

use crate::{
    failure::{StorageFailure, cause, root_cause},
    location::ArchiveLocation,
};

pub(crate) struct BucketStore {
    archive_location: Arc<ArchiveLocation>,
    store: PrefixStore<AmazonS3>,
}

impl BucketStore {
    pub(super) fn new(archive_location: ArchiveLocation, store: PrefixStore<AmazonS3>) -> Self {
        Self { archive_location: Arc::new(archive_location), store }
    }
}

impl fmt::Display for BucketStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.archive_location.fmt(f)
    }
}

/// The `Debug` output of the wrapped client would reveal credentials.
impl fmt::Debug for BucketStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Bucket({self})")
    }
}

#[async_trait]
impl ObjectStore for BucketStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.store
            .put_opts(location, payload, options)
            .await
            .map_err(explain(&self.archive_location))
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let upload = self
            .store
            .put_multipart_opts(location, options)
            .await
            .map_err(explain(&self.archive_location))?;
        Ok(Box::new(BucketUpload { archive_location: Arc::clone(&self.archive_location), upload }))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let result = self.store.get_opts(location, options).await.map_err(|error| match error {
            Error::NotFound { .. } => Error::NotFound {
                path: location.to_string(),
                source: StorageFailure::misconfigured(format!("{self}/{location} is missing"))
                    .into(),
            },
            other => explain(&self.archive_location)(other),
        })?;

        let GetResultPayload::Stream(chunks) = result.payload;
        let chunks = chunks.map_err(explain(&self.archive_location)).boxed();
        Ok(GetResult { payload: GetResultPayload::Stream(chunks), ..result })
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.store.delete_stream(locations).map_err(explain(&self.archive_location)).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.store.list(prefix).map_err(explain(&self.archive_location)).boxed()
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.store.list_with_offset(prefix, offset).map_err(explain(&self.archive_location)).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.store.list_with_delimiter(prefix).await.map_err(explain(&self.archive_location))
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.store.copy_opts(from, to, options).await.map_err(explain(&self.archive_location))
    }
}

struct BucketUpload {
    archive_location: Arc<ArchiveLocation>,
    upload: Box<dyn MultipartUpload>,
}

impl fmt::Debug for BucketUpload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Upload({})", self.archive_location)
    }
}

#[async_trait]
impl MultipartUpload for BucketUpload {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        self.upload.put_part(part).map_err(explain(&self.archive_location)).boxed()
    }

    async fn complete(&mut self) -> Result<PutResult> {
        self.upload.complete().await.map_err(explain(&self.archive_location))
    }

    async fn abort(&mut self) -> Result<()> {
        self.upload.abort().await.map_err(explain(&self.archive_location))
    }
}

/// Extracts the operator message from an error. An error without one comes from a successful
/// response that could not be parsed.
fn explain(archive_location: &Arc<ArchiveLocation>) -> impl Fn(Error) -> Error + use<> {
    let archive_location = Arc::clone(archive_location);
    move |error| match cause::<StorageFailure>(&error) {
        Some(failure) => failure.clone().into(),
        None => {
            let cause = root_cause(&error);
            let message = format!("received an invalid response from {archive_location}: {cause}");
            StorageFailure::unreachable(message).into()
        }
    }
}
