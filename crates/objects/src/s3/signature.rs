//! Signs an S3 request for a region. The credentials and the checksums of the body do not depend on
//! the region, so `signer.rs` obtains them once and may then sign the request twice.

use std::{error::Error, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::{HeaderValue, Method};
use md5::{Digest as _, Md5};
use object_store::{
    aws::{AwsAuthorizer, AwsCredential},
    client::{HttpError, HttpRequest, HttpRequestBody},
};
use ring::digest::{Context, Digest, SHA256};

use super::{
    endpoint::S3Endpoint,
    error_response::S3Action,
    transport::{chunks, non_retryable},
};
use crate::failure::StorageFailure;

/// A body larger than this is hashed on a blocking thread.
pub(super) const SMALL_BODY_BYTES_MAX: usize = 64 << 10;

pub(super) struct UnsignedRequest<'a> {
    pub(super) request: &'a HttpRequest,
    pub(super) action: S3Action,
    pub(super) credential: Arc<AwsCredential>,
    digests: BodyDigests,
}

impl<'a> UnsignedRequest<'a> {
    pub(super) async fn new(
        request: &'a HttpRequest,
        credential: Arc<AwsCredential>,
    ) -> Result<Self, HttpError> {
        let digests = digests(request.body()).await?;
        Ok(Self { request, action: S3Action::of(request), credential, digests })
    }

    pub(super) fn sign(
        &self,
        endpoint: &S3Endpoint,
        region: &str,
    ) -> Result<HttpRequest, Box<dyn Error>> {
        // The URL was built for the initial region, and an AWS host name contains the region.
        let mut request = self.request.clone();
        let initial_host = endpoint.host(endpoint.initial_region());
        let url = request.uri().to_string().replacen(&initial_host, &endpoint.host(region), 1);
        *request.uri_mut() = url.parse()?;

        // AWS rejects an upload without this header if the bucket has Object Lock.
        if request.method() == Method::PUT {
            request.headers_mut().insert("content-md5", HeaderValue::from_str(&self.digests.md5)?);
        }

        let authorizer = AwsAuthorizer::new(&self.credential, "s3", region);
        authorizer.try_authorize(&mut request, Some(self.digests.sha256.as_ref()))?;
        Ok(request)
    }
}

/// The checksums of a request body, which the object store compares with the bytes that it
/// receives.
struct BodyDigests {
    sha256: Digest,
    /// Encoded in Base64.
    md5: String,
}

impl BodyDigests {
    fn compute(chunks: impl Iterator<Item = Bytes>) -> Self {
        let mut sha256 = Context::new(&SHA256);
        let mut md5 = Md5::new();
        for chunk in chunks {
            sha256.update(&chunk);
            md5.update(&chunk);
        }

        Self { sha256: sha256.finish(), md5: STANDARD.encode(md5.finalize()) }
    }
}

async fn digests(body: &HttpRequestBody) -> Result<BodyDigests, HttpError> {
    let chunks = chunks(body);
    if body.content_length() <= SMALL_BODY_BYTES_MAX {
        return Ok(BodyDigests::compute(chunks));
    }

    tokio::task::spawn_blocking(move || BodyDigests::compute(chunks))
        .await
        .map_err(|error| non_retryable(StorageFailure::unreachable(error.to_string())))
}
