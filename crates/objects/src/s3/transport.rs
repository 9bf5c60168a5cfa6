//! The HTTP transport for object storage and credential services. It handles TLS, the proxy and
//! timeouts, and does not depend on S3.
//!
//! Timeouts are measured from the last progress. A slow connection can therefore transfer an object
//! of any size, while an unresponsive server still times out.
//!
//! An upload only shows progress when the connection accepts another chunk. On a slow connection,
//! the accepted chunks can then wait in network buffers for minutes without any visible progress.
//! `wait_for_stall` therefore adds the time that those buffers need to drain at the slowest
//! supported rate. For example, 512 KiB at 3,000 bytes per second adds 174 seconds to the timeout
//! of 30 seconds. The request fails earlier if the server does not respond to a separate probe.

use std::{
    convert::Infallible,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use http::{Method, header::CONTENT_LENGTH};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use kvstore_tls::TrustSource;
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
        HttpResponse, HttpResponseBody, HttpService,
    },
};
use reqwest::{ClientBuilder, NoProxy, Proxy};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use crate::{
    aws_settings::AwsSettings,
    failure::{StorageFailure, root_cause},
    location::LocationError,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum time without progress, both before and during a response.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// How long idle connections are kept. S3 closes them after 20 seconds.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The slowest supported upload rate. It is roughly the rate that each upload gets when three
/// uploads share a 10 kB/s connection.
const BYTES_PER_SECOND_MIN: u64 = 3_000;
/// The initial estimate of how many sent bytes may still be waiting in network buffers. The
/// estimate doubles after each timeout against a server that still responds to other requests.
const BUFFERED_BYTES_MIN: u64 = 512 << 10;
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
    /// The current estimate of how many sent bytes may still be waiting in network buffers.
    buffered_bytes: AtomicU64,
}

impl S3Transport {
    /// Creates a client for URLs that have the same scheme as `url`.
    pub(super) fn new(url: &str, settings: &AwsSettings) -> Result<Self, LocationError> {
        let builder = reqwest::Client::builder()
            .user_agent(concat!("kvstore/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_idle_timeout(POOL_IDLE_TIMEOUT)
            // Do not follow redirects, which could send data to a host that the operator did not
            // configure.
            .redirect(reqwest::redirect::Policy::none())
            .retry(reqwest::retry::never())
            .no_proxy();
        let builder = configure_tls_and_proxy(builder, url, settings)?;

        let client = builder.build().map_err(|error| LocationError::new(root_cause(&error)))?;
        Ok(Self { client, buffered_bytes: AtomicU64::new(BUFFERED_BYTES_MIN) })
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
            time = self.wait_for_stall(&progress, length, origin) => {
                return Err(timeout_error(host, time));
            }
        };
        let response = response.map_err(|error| connection_error(host, error))?;

        // A large upload that finished quickly shows that the connection is no longer slow.
        let was_fast_upload = length > BUFFERED_BYTES_MIN && started.elapsed() < PROGRESS_TIMEOUT;
        if was_fast_upload {
            self.buffered_bytes.store(BUFFERED_BYTES_MIN, Ordering::Relaxed);
        }
        Ok(response)
    }

    /// Completes when a request with a body of `length` bytes has made no progress for too long,
    /// and returns how long it waited.
    ///
    /// Sent bytes may still be waiting in network buffers. Extra time for them to drain is allowed
    /// only while the server responds to separate `HEAD` probes, because that indicates a slow
    /// connection and not a dead server.
    async fn wait_for_stall(&self, progress: &Notify, length: u64, origin: String) -> Duration {
        let buffered = length.min(self.buffered_bytes.load(Ordering::Relaxed));
        let drain_time = Duration::from_secs(buffered / BYTES_PER_SECOND_MIN);

        let mut stall = Duration::ZERO;
        loop {
            // Each period lasts `PROGRESS_TIMEOUT`. The first period is ordinary waiting, so only
            // the later periods probe the server.
            let is_first_period = stall.is_zero();
            let period = async {
                let period_end = sleep(PROGRESS_TIMEOUT);
                let is_alive = is_first_period || self.responds_to_probe(&origin).await;
                period_end.await;
                is_alive
            };
            let is_alive = tokio::select! {
                is_alive = period => is_alive,
                () = progress.notified() => {
                    stall = Duration::ZERO;
                    continue;
                }
            };

            stall += PROGRESS_TIMEOUT;
            if !is_alive {
                return stall;
            }
            if stall >= PROGRESS_TIMEOUT + drain_time {
                // No probe has failed, so the estimate may have been too low. Give the next request
                // more time.
                self.buffered_bytes.fetch_max(buffered * 2, Ordering::Relaxed);
                return stall;
            }
        }
    }

    async fn responds_to_probe(&self, origin: &str) -> bool {
        let response = timeout(PROGRESS_TIMEOUT, self.client.head(origin).send()).await;
        matches!(response, Ok(Ok(_)))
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

/// Configures the trusted certificates and the proxy. Plain HTTP uses neither.
fn configure_tls_and_proxy(
    builder: ClientBuilder,
    url: &str,
    settings: &AwsSettings,
) -> Result<ClientBuilder, LocationError> {
    if !url.starts_with("https:") {
        let tls = kvstore_tls::config_without_roots().map_err(LocationError::new)?;
        return Ok(builder.tls_backend_preconfigured(tls));
    }

    let trust = settings
        .get("AWS_CA_BUNDLE")
        .map_or(TrustSource::System, |file| TrustSource::SystemAndFile(Path::new(file)));
    let tls = kvstore_tls::client_config(trust).map_err(LocationError::new)?;
    let builder = builder.tls_backend_preconfigured(tls);

    Ok(match proxy(settings)? {
        Some(proxy) => builder.proxy(proxy),
        None => builder,
    })
}

fn proxy(settings: &AwsSettings) -> Result<Option<Proxy>, LocationError> {
    let Some((name, url)) = settings.first(&["https_proxy", "HTTPS_PROXY"]) else {
        return Ok(None);
    };
    let proxy = Proxy::https(url).map_err(|_| {
        LocationError::new(format!("{name} is not a valid URL; use http://HOST:PORT"))
    })?;

    let exclusions = settings.first(&["no_proxy", "NO_PROXY"]).map_or("", |(_, hosts)| hosts);
    let no_proxy = NoProxy::from_string(&format!("localhost,127.0.0.0/8,::1,{exclusions}"));
    Ok(Some(proxy.no_proxy(no_proxy)))
}
