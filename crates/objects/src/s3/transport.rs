//! The HTTP transport for object storage and credential services. It sends requests, enforces
//! timeouts and converts errors, and does not depend on S3.
//!
//! Timeouts are measured from the last progress. A slow connection can therefore transfer an object
//! of any size, while an unresponsive server still times out.

use std::{convert::Infallible, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use http::{Method, header::CONTENT_LENGTH};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
        HttpResponse, HttpResponseBody, HttpService,
    },
};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use super::{
    http_client::build_client,
    stall_detector::{PROGRESS_TIMEOUT, StallDetector},
};
use crate::{
    aws_settings::AwsSettings,
    failure::{StorageFailure, root_cause},
    location::LocationError,
};

/// Upload progress is reported in chunks of this size.
const CHUNK_BYTES: usize = 64 << 10;

/// Supplies `object_store` with an existing HTTP client.
#[derive(Debug)]
pub(super) struct SharedClientConnector(pub(super) HttpClient);

impl HttpConnector for SharedClientConnector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.0.clone())
    }
}

#[derive(Debug)]
pub(super) struct S3Transport {
    client: reqwest::Client,
    stalls: StallDetector,
}

impl S3Transport {
    /// Creates a client for URLs that have the same scheme as `url`.
    pub(super) fn new(url: &str, settings: &AwsSettings) -> Result<Self, LocationError> {
        let client = build_client(url, settings)?;
        Ok(Self { stalls: StallDetector::new(client.clone()), client })
    }

    async fn send(&self, request: HttpRequest, host: &str) -> Result<reqwest::Response, HttpError> {
        let (mut parts, body) = request.into_parts();
        let length = body.content_length() as u64;
        let progress = Arc::new(Notify::new());
        let started = Instant::now();

        if matches!(parts.method, Method::PUT | Method::POST) {
            parts.headers.insert(CONTENT_LENGTH, length.into());
        }
        let body = if length == 0 {
            reqwest::Body::default()
        } else {
            body_with_progress(&body, Arc::clone(&progress))
        };
        let request = reqwest::Request::try_from(http::Request::from_parts(parts, body))
            .map_err(|error| connection_error(host, error))?;

        let origin = request.url().origin().ascii_serialization();
        let response = tokio::select! {
            biased;
            response = self.client.execute(request) => response,
            time = self.stalls.wait_for_stall(&progress, length, &origin) => {
                return Err(timeout_error(host, time));
            }
        };
        let response = response.map_err(|error| connection_error(host, error))?;

        self.stalls.record_finished(length, started.elapsed());
        Ok(response)
    }
}

#[async_trait]
impl HttpService for S3Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let host = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        let (parts, body) = http::Response::from(self.send(request, &host).await?).into_parts();

        let frames = stream::try_unfold((body, host), |(mut body, host)| async move {
            let frame = next_frame(&mut body, &host).await?;
            Ok(frame.map(|frame| (frame, (body, host))))
        });
        Ok(HttpResponse::from_parts(parts, HttpResponseBody::new(StreamBody::new(frames))))
    }
}

/// Wraps a failure so that `object_store` retries the request. This is safe because all archive
/// requests are idempotent.
pub(super) fn retryable(failure: impl std::error::Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Request, failure)
}

/// Wraps a failure so that `object_store` does not retry the request.
pub(super) fn non_retryable(failure: StorageFailure) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, failure)
}

/// Returns the chunks of a request body, which is entirely in memory.
pub(super) fn chunks(body: &HttpRequestBody) -> impl Iterator<Item = Bytes> + use<> {
    let mut body = body.clone();
    std::iter::from_fn(move || {
        // A body in memory never waits and never fails, so `None` only occurs at its end.
        let next_frame = body.frame().now_or_never()?;
        let frame = next_frame?.ok()?;
        frame.into_data().ok()
    })
}

fn body_with_progress(body: &HttpRequestBody, progress: Arc<Notify>) -> reqwest::Body {
    let small_chunks = chunks(body).flat_map(|chunk| {
        (0..chunk.len())
            .step_by(CHUNK_BYTES)
            .map(move |start| chunk.slice(start..chunk.len().min(start + CHUNK_BYTES)))
    });

    // The stream is lazy, so a notification means that the connection has taken another chunk.
    let reported = stream::iter(small_chunks).map(move |chunk| {
        progress.notify_one();
        Ok::<_, Infallible>(chunk)
    });
    reqwest::Body::wrap_stream(reported)
}

/// Waits at most `PROGRESS_TIMEOUT` for the next frame of a response body.
async fn next_frame(
    body: &mut reqwest::Body,
    host: &str,
) -> Result<Option<Frame<Bytes>>, HttpError> {
    let frame = timeout(PROGRESS_TIMEOUT, body.frame())
        .await
        .map_err(|_| timeout_error(host, PROGRESS_TIMEOUT))?;
    frame.transpose().map_err(|error| connection_error(host, error))
}

fn timeout_error(host: &str, time: Duration) -> HttpError {
    non_retryable(StorageFailure::unreachable(format!(
        "{host} is not responding: nothing was received for {} s",
        time.as_secs()
    )))
}

fn connection_error(host: &str, error: reqwest::Error) -> HttpError {
    // Remove the URL, because a web identity request has the token in its URL.
    let error = error.without_url();

    if error.is_connect()
        && let Some(tls_error) = kvstore_tls::tls_error(&error)
    {
        let message = kvstore_tls::explain_error(tls_error, host, "AWS_CA_BUNDLE");
        return non_retryable(StorageFailure::misconfigured(message));
    }
    if error.is_timeout() {
        return non_retryable(StorageFailure::unreachable(format!(
            "{host} is not responding: the connection timed out"
        )));
    }

    retryable(StorageFailure::unreachable(format!(
        "{host} is not responding: {}",
        root_cause(&error)
    )))
}
