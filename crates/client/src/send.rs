//! Sends requests and retries them when that is safe. `retries.rs` decides whether to retry.
//!
//! An error describes only its own attempt, but the caller needs the outcome of the whole call.
//! Suppose that a write with an idempotency key loses its response, and that the retry cannot
//! connect. The last error means "not applied", although the first attempt may have been applied.
//! The call therefore returns the first attempt's error (`error_to_report`).

use std::sync::atomic::Ordering;

use bytes::BytesMut;
use kvstore_types::limits;
use reqwest::RequestBuilder;

pub(crate) use crate::retries::RetrySafety;
use crate::{
    Client, ClientError, WriteOutcome,
    limits::CLIENT_PROBE_BYTES_MAX,
    response::{AcceptedStatus, BufferedResponse},
    retries::RetryState,
};

impl AcceptedStatus {
    /// Returns the body size limit of a call. `AcceptedStatus` names the status other than 2xx that
    /// the call accepts as a result. `Unready` is the 503 of a readiness probe, whose response
    /// should be a single word, so its limit is small.
    const fn body_bytes_max(self) -> usize {
        match self {
            Self::Unready => CLIENT_PROBE_BYTES_MAX,
            Self::Success | Self::KeyNotFound | Self::Unhealthy => limits::CLIENT_ANSWER_BYTES_MAX,
        }
    }
}

/// The most memory that is reserved for a body on the basis of its `Content-Length` alone.
const BODY_PREALLOCATION_BYTES_MAX: u64 = 1 << 20;

impl Client {
    /// Sends a request with retries and converts error responses into errors. `build` creates the
    /// request for each attempt.
    pub(crate) async fn send(
        &self,
        safety: RetrySafety,
        accepted: AcceptedStatus,
        build: impl Fn() -> RequestBuilder,
    ) -> Result<BufferedResponse, ClientError> {
        self.send_with_retries(safety, || async {
            let response = self.send_once(build()).await?;
            self.read(response, accepted).await?.check_status(accepted)
        })
        .await
    }

    /// Sends a read whose response is too large to buffer. Error responses are read and converted
    /// as usual.
    pub(crate) async fn send_streamed(
        &self,
        build: impl Fn() -> RequestBuilder,
    ) -> Result<reqwest::Response, ClientError> {
        self.send_with_retries(RetrySafety::Read, || async {
            let response = self.send_once(build()).await?;
            if response.status().is_success() {
                return Ok(response);
            }

            // `check_status` returns the error that the response describes. The error after it is
            // only a fallback.
            let status = response.status().as_u16();
            self.read(response, AcceptedStatus::Success)
                .await?
                .check_status(AcceptedStatus::Success)?;
            Err(ClientError::BadAnswer(format!(
                "expected a backup archive, but got status {status}"
            )))
        })
        .await
    }

    async fn send_with_retries<T, F>(
        &self,
        safety: RetrySafety,
        attempt: impl Fn() -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let mut attempts = RetryState::new(self.retries, safety, self.timeout);
        let mut unknown_outcome_error = None;

        loop {
            let error = match attempt().await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };

            let server_ever_responded = self.has_responded.load(Ordering::Relaxed);
            let Some(pause) = attempts.next_delay(&error, server_ever_responded) else {
                return Err(error_to_report(error, unknown_outcome_error));
            };

            if safety == RetrySafety::Idempotent && error.outcome() == WriteOutcome::Unknown {
                unknown_outcome_error = Some(error);
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn send_once(&self, request: RequestBuilder) -> Result<reqwest::Response, ClientError> {
        let response = request.send().await.map_err(|error| self.transport_error(&error))?;
        self.has_responded.store(true, Ordering::Relaxed);
        Ok(response)
    }

    async fn read(
        &self,
        mut response: reqwest::Response,
        accepted: AcceptedStatus,
    ) -> Result<BufferedResponse, ClientError> {
        let status = response.status().as_u16();
        let headers = response.headers().clone();

        let capacity = response.content_length().unwrap_or(0).min(BODY_PREALLOCATION_BYTES_MAX);
        let mut body = BytesMut::with_capacity(capacity as usize);
        let limit = accepted.body_bytes_max();
        while let Some(chunk) =
            response.chunk().await.map_err(|error| self.transport_error(&error))?
        {
            if body.len() + chunk.len() > limit {
                return Err(ClientError::BadAnswer(format!(
                    "the body is longer than {limit} bytes"
                )));
            }
            body.extend_from_slice(&chunk);
        }

        self.check_sender(BufferedResponse { status, headers, body: body.freeze() })
    }

    /// Detects a response that a proxy has sent in place of kvstore. Once kvstore has responded at
    /// this URL, such a response means an outage instead of a wrong URL, so it counts as a lost
    /// connection.
    fn check_sender(&self, response: BufferedResponse) -> Result<BufferedResponse, ClientError> {
        if response.is_from_kvstore() {
            self.is_url_confirmed.store(true, Ordering::Relaxed);
            return Ok(response);
        }

        let status = response.status;
        // A 2xx response that is not from kvstore is an HTML page, such as a maintenance notice.
        // The statuses 502 to 504 are not listed, because they are retryable in any case.
        let may_be_outage_page = matches!(status, 200..300 | 404 | 408 | 500 | 501 | 505..);
        if may_be_outage_page && self.is_url_confirmed.load(Ordering::Relaxed) {
            let reason = format!("a proxy in front of the server responded with HTTP {status}");
            return Err(ClientError::Interrupted { url: self.url().to_owned(), reason });
        }
        Ok(response)
    }

    pub(crate) fn transport_error(&self, error: &reqwest::Error) -> ClientError {
        let url = self.url().to_owned();
        if error.is_connect()
            && let Some(tls_error) = kvstore_tls::tls_error(error)
        {
            return ClientError::Untrusted {
                url,
                reason: kvstore_tls::explain_error(
                    tls_error,
                    "the server",
                    "--ca-file or KVSTORE_CA_FILE",
                ),
            };
        }

        let reason = if error.is_timeout() {
            "the request timed out".to_owned()
        } else {
            root_cause(error).to_string()
        };
        let may_have_been_sent = !error.is_connect() && !error.is_builder();
        if may_have_been_sent {
            return ClientError::Interrupted { url, reason };
        }

        let reason = match &self.proxy {
            Some(proxy) => format!("could not connect through the proxy {proxy}: {reason}"),
            None => reason,
        };
        ClientError::Connect { url, reason }
    }
}

/// Chooses the error to return after the last attempt. `unknown_outcome_error` is the error of an
/// earlier attempt that may have been applied. It takes precedence if the last error would wrongly
/// tell the caller that the write was never applied.
fn error_to_report(
    last_error: ClientError,
    unknown_outcome_error: Option<ClientError>,
) -> ClientError {
    match unknown_outcome_error {
        Some(earlier_error) if rules_out_only_last_attempt(&last_error) => earlier_error,
        _ => last_error,
    }
}

/// Returns whether an error shows that the last attempt was not applied, but says nothing about
/// earlier attempts. Such an error occurs before the server looks up the idempotency key, as with
/// a failed connection or a rejected token. Any later error also rules out the earlier attempts,
/// because the lookup would have found an applied attempt and returned its result.
fn rules_out_only_last_attempt(error: &ClientError) -> bool {
    let precedes_lookup = error.is_retryable()
        || matches!(error, ClientError::Untrusted { .. })
        || matches!(error.status(), Some(401 | 403 | 408 | 500..));
    precedes_lookup && error.outcome() == WriteOutcome::NotApplied
}

/// Returns the innermost cause, which is the most informative, for example "Connection refused".
fn root_cause(error: &reqwest::Error) -> &dyn std::error::Error {
    let mut cause: &dyn std::error::Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause
}
