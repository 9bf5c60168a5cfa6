//! The store that callers get: `object_store`'s S3 client, with each error reduced to the sentence within it.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use futures_util::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, stream::BoxStream};
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
    UploadPart, aws::AmazonS3, path::Path, prefix::PrefixStore,
};

use crate::{
    failure::{Failure, cause, root_cause},
    place::Place,
};

pub(crate) struct Bucket {
    place: Arc<Place>,
    store: PrefixStore<AmazonS3>,
}

impl Bucket {
    pub(super) fn new(place: Place, store: PrefixStore<AmazonS3>) -> Self {
        Self { place: Arc::new(place), store }
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.place.fmt(f)
    }
}

/// The client's own shows credentials.
impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Bucket({self})")
    }
}

#[async_trait]
impl ObjectStore for Bucket {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.store.put_opts(location, payload, options).await.map_err(explain(&self.place))
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let upload =
            self.store.put_multipart_opts(location, options).await.map_err(explain(&self.place))?;
        Ok(Box::new(Upload { place: Arc::clone(&self.place), upload }))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let result = self.store.get_opts(location, options).await.map_err(|error| match error {
            Error::NotFound { .. } => Error::NotFound {
                path: location.to_string(),
                source: Failure::wrong(format!("{self}/{location} is missing")).into(),
            },
            other => explain(&self.place)(other),
        })?;
        let GetResultPayload::Stream(chunks) = result.payload;
        Ok(GetResult {
            payload: GetResultPayload::Stream(chunks.map_err(explain(&self.place)).boxed()),
            ..result
        })
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.store.delete_stream(locations).map_err(explain(&self.place)).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.store.list(prefix).map_err(explain(&self.place)).boxed()
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.store.list_with_offset(prefix, offset).map_err(explain(&self.place)).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.store.list_with_delimiter(prefix).await.map_err(explain(&self.place))
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.store.copy_opts(from, to, options).await.map_err(explain(&self.place))
    }
}

struct Upload {
    place: Arc<Place>,
    upload: Box<dyn MultipartUpload>,
}

impl fmt::Debug for Upload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Upload({})", self.place)
    }
}

#[async_trait]
impl MultipartUpload for Upload {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        self.upload.put_part(part).map_err(explain(&self.place)).boxed()
    }

    async fn complete(&mut self) -> Result<PutResult> {
        self.upload.complete().await.map_err(explain(&self.place))
    }

    async fn abort(&mut self) -> Result<()> {
        self.upload.abort().await.map_err(explain(&self.place))
    }
}

/// An error without a sentence is about a successful answer that could not be used.
fn explain(place: &Arc<Place>) -> impl Fn(Error) -> Error + use<> {
    let place = Arc::clone(place);
    move |error| {
        let unusable = || {
            Failure::unreachable(format!(
                "an answer from {place} can't be used: {}",
                root_cause(&error)
            ))
        };
        cause::<Failure>(&error).cloned().unwrap_or_else(unusable).into()
    }
}
