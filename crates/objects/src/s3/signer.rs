//! Performs one attempt of a request: routes it to the bucket's region, signs it and interprets the
//! response.
//!
//! `object_store`'s own signing is unsuitable for two reasons. It signs a request once for all
//! attempts, so the signature can expire on a slow connection. It also needs the region in advance,
//! whereas this module learns the region from the first error response that names it.
//!
//! The initial region is the configured region or, if there is none, `us-east-1`. Every request
//! arrives with a URL for the initial region, and `sign` rewrites the host if the bucket is
//! elsewhere. A configured region is never changed, so a wrong one is reported as an error.

use std::sync::OnceLock;

use async_trait::async_trait;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode};
use http_body_util::BodyExt;
use md5::{Digest as _, Md5};
use object_store::{
    aws::{AwsAuthorizer, AwsCredential},
    client::{
        HttpError, HttpRequest, HttpRequestBody, HttpResponse, HttpResponseBody, HttpService,
    },
};
use ring::digest::{Context, Digest, SHA256};

use super::{
    credentials::Credentials,
    endpoint::S3Endpoint,
    error_response::{S3Action, S3ErrorResponse, element},
    transport::{S3Transport, chunks, non_retryable, retryable},
};
use crate::{
    failure::{StorageFailure, root_cause},
    location::ArchiveLocation,
};

/// A body larger than this is hashed on a blocking thread. It is also sent only after the region is
/// known. A server that rejects a large upload may reset the connection, which would hide the error
/// that names the right region.
const SMALL_BODY_BYTES_MAX: usize = 64 << 10;
const ERROR_BODY_BYTES_MAX: usize = 64 << 10;
/// A listing page contains up to 1,000 names of at most 1 KiB each.
const PAGE_BYTES_MAX: usize = 16 << 20;

#[derive(Debug)]
pub(super) struct RequestSigner {
    location: ArchiveLocation,
    endpoint: S3Endpoint,
    credentials: Credentials,
    transport: S3Transport,
    /// The bucket's region. It is set from an environment variable, or once the object store has
    /// accepted a request that was signed for it.
    region: OnceLock<String>,
}

impl RequestSigner {
    pub(super) fn new(
        location: ArchiveLocation,
        endpoint: S3Endpoint,
        credentials: Credentials,
        transport: S3Transport,
    ) -> Self {
        let region = endpoint
            .configured_region()
            .map_or_else(OnceLock::new, |(_, region)| region.to_owned().into());
        Self { location, endpoint, credentials, transport, region }
    }

    /// Sends a request, and resends it once if the response names a different region.
    async fn exchange(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        let credential = self.credentials.get().await.map_err(non_retryable)?;
        let action = S3Action::of(request);
        let digests = digests(request.body()).await?;

        let mut region =
            self.region.get().map_or(self.endpoint.initial_region(), String::as_str).to_owned();
        let mut may_change_region = self.endpoint.configured_region().is_none();
        loop {
            let signed =
                self.sign(request, &region, &credential, &digests).map_err(non_retryable)?;
            let (mut parts, body) = self.transport.call(signed).await?.into_parts();
            let is_success = parts.status.is_success();

            // Only a listing or an error needs to be inspected. Any other body is streamed to the
            // caller.
            if is_success && action != S3Action::List {
                self.remember_region(region);
                return Ok(HttpResponse::from_parts(parts, body));
            }

            let bytes_max = if is_success { PAGE_BYTES_MAX } else { ERROR_BODY_BYTES_MAX };
            let body = read(body, bytes_max).await?;
            let text = String::from_utf8_lossy(&body);

            // Check the content, because `object_store` would parse any web page as an empty
            // listing.
            if is_success && text.contains("</ListBucketResult>") {
                self.check_pagination(request, &text)?;
                self.remember_region(region);
                return Ok(HttpResponse::from_parts(parts, body.into()));
            }

            let error_response = S3ErrorResponse {
                location: &self.location,
                endpoint: &self.endpoint,
                region: &region,
                credential: &credential,
                action,
                status: parts.status,
                headers: &parts.headers,
                body: &text,
            };
            if error_response.is_missing_object() {
                // S3 reports success for the deletion of a missing object, so treat a 404 in the
                // same way.
                if action == S3Action::Delete {
                    parts.status = StatusCode::NO_CONTENT;
                }
                return Ok(HttpResponse::from_parts(parts, body.into()));
            }

            match error_response.other_region() {
                Some(other) if may_change_region => {
                    region = other.to_owned();
                    may_change_region = false;
                }
                _ => return Err(self.fail_attempt(&error_response)),
            }
        }
    }

    /// Records the region for which the object store accepted a request, unless one is already
    /// known.
    fn remember_region(&self, region: String) {
        self.region.get_or_init(|| region);
    }

    fn check_pagination(&self, request: &HttpRequest, page: &str) -> Result<(), HttpError> {
        if is_pagination_broken(request, page) {
            return Err(non_retryable(StorageFailure::misconfigured(format!(
                "the listing of {} is truncated and has no continuation token for the next page, \
                 so objects may be missing from it; upgrade the object store to a version that \
                 supports ListObjectsV2",
                self.location
            ))));
        }
        Ok(())
    }

    /// Returns the error for a response that ends an attempt.
    fn fail_attempt(&self, response: &S3ErrorResponse<'_>) -> HttpError {
        // If the server redirected this request to another region, remember that region even after
        // a 403. Otherwise `find_region` would fail for credentials that are limited to a path,
        // because its request gets a 403 even in the correct region.
        let was_redirected = response.region != self.endpoint.initial_region();
        if response.status == StatusCode::FORBIDDEN && was_redirected {
            self.region.get_or_init(|| response.region.to_owned());
        }

        let failure = response.failure(jiff::Timestamp::now());
        if response.is_transient() { retryable(failure) } else { non_retryable(failure) }
    }

    fn sign(
        &self,
        request: &HttpRequest,
        region: &str,
        credential: &AwsCredential,
        digests: &BodyDigests,
    ) -> Result<HttpRequest, StorageFailure> {
        // The URL was built for the initial region, and an AWS host name contains the region.
        let mut request = request.clone();
        let initial_host = self.endpoint.host(self.endpoint.initial_region());
        let url = request.uri().to_string().replacen(&initial_host, &self.endpoint.host(region), 1);
        *request.uri_mut() = url.parse().map_err(|error| self.signing_error(&error))?;

        // AWS rejects an upload without this header if the bucket has Object Lock.
        if request.method() == Method::PUT {
            let md5 =
                HeaderValue::from_str(&digests.md5).map_err(|error| self.signing_error(&error))?;
            request.headers_mut().insert("content-md5", md5);
        }

        let authorizer = AwsAuthorizer::new(credential, "s3", region);
        authorizer
            .try_authorize(&mut request, Some(digests.sha256.as_ref()))
            .map_err(|error| self.signing_error(&error))?;
        Ok(request)
    }

    fn signing_error(&self, error: &(dyn std::error::Error + 'static)) -> StorageFailure {
        StorageFailure::misconfigured(format!(
            "cannot use {}: {}",
            self.location,
            root_cause(error)
        ))
    }

    /// Discovers the region with a request that has no body. Errors are ignored, because the next
    /// request reports them.
    async fn find_region(&self) {
        let url = self.endpoint.bucket_url(self.endpoint.initial_region());
        if let Ok(request) =
            http::Request::builder().method(Method::HEAD).uri(url).body(HttpRequestBody::empty())
        {
            let _ = self.exchange(&request).await;
        }
    }
}

#[async_trait]
impl HttpService for RequestSigner {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if self.region.get().is_none() && request.body().content_length() > SMALL_BODY_BYTES_MAX {
            self.find_region().await;
        }
        self.exchange(&request).await
    }
}

/// Returns whether a listing page is truncated without a usable continuation token. `object_store`
/// would treat a page without a token as the last one, and would follow a repeated token forever.
fn is_pagination_broken(request: &HttpRequest, page: &str) -> bool {
    let mut query =
        url::form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
    match element(page, "NextContinuationToken").filter(|token| !token.is_empty()) {
        Some(next) => query.any(|(name, sent)| name == "continuation-token" && sent == next),
        None => element(page, "IsTruncated")
            .is_some_and(|truncated| truncated.trim().eq_ignore_ascii_case("true")),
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

/// Reads a response body, and stops once at least `bytes_max` bytes have been read.
async fn read(mut body: HttpResponseBody, bytes_max: usize) -> Result<Bytes, HttpError> {
    let mut bytes = Vec::new();
    while bytes.len() < bytes_max
        && let Some(frame) = body.frame().await
    {
        // A frame without data holds trailers, which are not part of the body.
        if let Ok(data) = frame?.into_data() {
            bytes.extend_from_slice(&data);
        }
    }
    Ok(bytes.into())
}
