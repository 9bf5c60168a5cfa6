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
use bytes::Bytes;
use http::{Method, StatusCode, response::Parts};
use http_body_util::BodyExt;
use object_store::client::{
    HttpError, HttpRequest, HttpRequestBody, HttpResponse, HttpResponseBody, HttpService,
};

use super::{
    credentials::Credentials,
    endpoint::S3Endpoint,
    error_response::{S3Action, S3ErrorResponse, element},
    signature::{SMALL_BODY_BYTES_MAX, UnsignedRequest},
    transport::{S3Transport, non_retryable, retryable},
};
use crate::{
    failure::{StorageFailure, root_cause},
    location::ArchiveLocation,
};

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

enum Reply {
    /// A response that `object_store` can handle, which includes one for a missing object.
    Usable(HttpResponse),
    Rejected(RejectedReply),
}

struct RejectedReply {
    /// The region that the request was signed for.
    region: String,
    parts: Parts,
    text: String,
}

#[async_trait]
impl HttpService for RequestSigner {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // A server that rejects a large upload may reset the connection, which would hide the error
        // that names the right region.
        if self.region.get().is_none() && request.body().content_length() > SMALL_BODY_BYTES_MAX {
            self.find_region().await;
        }
        self.exchange(&request).await
    }
}

impl RequestSigner {
    pub(super) fn new(
        location: ArchiveLocation,
        endpoint: S3Endpoint,
        credentials: Credentials,
        transport: S3Transport,
    ) -> Self {
        let region = match endpoint.configured_region() {
            Some((_, region)) => OnceLock::from(region.to_owned()),
            None => OnceLock::new(),
        };
        Self { location, endpoint, credentials, transport, region }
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

    /// Sends a request, and resends it once if the response names a different region.
    async fn exchange(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        let credential = self.credentials.get().await.map_err(non_retryable)?;
        let request = UnsignedRequest::new(request, credential).await?;

        let region = self.region.get().map_or(self.endpoint.initial_region(), String::as_str);
        let mut reply = self.send(&request, region.to_owned()).await?;

        if self.endpoint.configured_region().is_none()
            && let Reply::Rejected(rejected) = &reply
            && let Some(other_region) = self.parse_error(&request, rejected).other_region()
        {
            reply = self.send(&request, other_region.to_owned()).await?;
        }

        match reply {
            Reply::Usable(response) => Ok(response),
            Reply::Rejected(rejected) => {
                Err(self.fail_attempt(&self.parse_error(&request, &rejected)))
            }
        }
    }

    async fn send(
        &self,
        request: &UnsignedRequest<'_>,
        region: String,
    ) -> Result<Reply, HttpError> {
        let signed =
            request.sign(&self.endpoint, &region).map_err(|error| self.signing_error(&*error))?;
        let (parts, body) = self.transport.call(signed).await?.into_parts();
        let is_success = parts.status.is_success();

        // Only a listing or an error needs to be inspected. Any other body is streamed to the caller.
        if is_success && request.action != S3Action::List {
            self.region.get_or_init(|| region);
            return Ok(Reply::Usable(HttpResponse::from_parts(parts, body)));
        }

        let bytes_max = if is_success { PAGE_BYTES_MAX } else { ERROR_BODY_BYTES_MAX };
        let body = read(body, bytes_max).await?;
        let text = String::from_utf8_lossy(&body);

        // Check the content, because `object_store` would parse any web page as an empty listing.
        if is_success && text.contains("</ListBucketResult>") {
            self.check_pagination(request.request, &text)?;
            self.region.get_or_init(|| region);
            return Ok(Reply::Usable(HttpResponse::from_parts(parts, body.into())));
        }

        let rejected = RejectedReply { region, parts, text: text.into_owned() };
        if !self.parse_error(request, &rejected).is_missing_object() {
            return Ok(Reply::Rejected(rejected));
        }

        // S3 reports success for the deletion of a missing object, so treat a 404 in the same way.
        let mut parts = rejected.parts;
        if request.action == S3Action::Delete {
            parts.status = StatusCode::NO_CONTENT;
        }
        Ok(Reply::Usable(HttpResponse::from_parts(parts, body.into())))
    }

    fn signing_error(&self, error: &(dyn std::error::Error + 'static)) -> HttpError {
        let message = format!("cannot use {}: {}", self.location, root_cause(error));
        non_retryable(StorageFailure::misconfigured(message))
    }

    fn parse_error<'a>(
        &'a self,
        request: &'a UnsignedRequest<'_>,
        reply: &'a RejectedReply,
    ) -> S3ErrorResponse<'a> {
        S3ErrorResponse {
            location: &self.location,
            endpoint: &self.endpoint,
            region: &reply.region,
            credential: &request.credential,
            action: request.action,
            status: reply.parts.status,
            headers: &reply.parts.headers,
            body: &reply.text,
        }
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
}

/// Returns whether a listing page is truncated without a usable continuation token. `object_store`
/// would treat a page without a token as the last one, and would follow a repeated token forever.
fn is_pagination_broken(request: &HttpRequest, page: &str) -> bool {
    let next_token = element(page, "NextContinuationToken").unwrap_or_default();
    if next_token.is_empty() {
        let is_truncated = element(page, "IsTruncated").unwrap_or_default();
        return is_truncated.trim().eq_ignore_ascii_case("true");
    }

    let query = request.uri().query().unwrap_or_default();
    url::form_urlencoded::parse(query.as_bytes())
        .any(|(name, sent)| name == "continuation-token" && sent == next_token)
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
