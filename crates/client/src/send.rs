//! Sends requests and retries them when that is safe.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::{Bytes, BytesMut};
use jiff::fmt::rfc2822::DateTimeParser;
use kvstore_types::{Key, Revision, limits};
use reqwest::{RequestBuilder, header::HeaderMap};
use serde::{Deserialize, de::DeserializeOwned};

pub(crate) use crate::retries::RetrySafety;
use crate::{
    Client, ClientError, Problem, WriteOutcome, address,
    limits::{CLIENT_PROBE_BYTES_MAX, CLIENT_RETRY_AFTER_SECONDS_MAX},
    retries::RetryState,
};

/// A response whose body has been read completely.
pub(crate) struct BufferedResponse {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// The statuses other than 2xx that a call accepts as a valid result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AcceptedStatus {
    Success,
    /// A 404 that reports a missing key. Any other 404 indicates a wrong path or a different
    /// server.
    KeyNotFound,
    /// A 503 with a health document.
    Unhealthy,
    /// A 503 with the plain-text state of a readiness probe.
    Unready,
}

impl AcceptedStatus {
    /// Returns the body size limit. A probe's response should be a single word, so its limit is
    /// small.
    const fn body_bytes_max(self) -> usize {
        match self {
            Self::Unready => CLIENT_PROBE_BYTES_MAX,
            Self::Success | Self::KeyNotFound | Self::Unhealthy => limits::CLIENT_ANSWER_BYTES_MAX,
        }
    }
}

const PROBLEM_PREFIX: &str = "urn:kvstore:problem:";
/// The problem `type` for a missing key.
const KEY_NOT_FOUND: &str = "urn:kvstore:problem:key-not-found";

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
            self.read(self.send_once(build()).await?, accepted).await?.check_status(accepted)
        })
        .await
    }

    /// Sends a read whose response is too large to buffer. Error responses are read and converted
    /// as usual.
    pub(crate) async fn send_streamed(
        &self,
        build: impl Fn() -> RequestBuilder,
    ) -> Result<reqwest::Response, ClientError> {
        let attempt = || async {
            let response = self.send_once(build()).await?;
            if response.status().is_success() {
                return Ok(response);
            }

            let status = response.status().as_u16();
            self.read(response, AcceptedStatus::Success)
                .await?
                .check_status(AcceptedStatus::Success)?;
            Err(ClientError::BadAnswer(format!(
                "expected a backup archive, but got status {status}"
            )))
        };
        self.send_with_retries(RetrySafety::Read, attempt).await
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
            let Some(pause) =
                attempts.next_delay(&error, self.has_responded.load(Ordering::Relaxed))
            else {
                // These errors only show that the last attempt was not applied, because they occur
                // before the idempotency key is looked up. If an earlier attempt may have been
                // applied, return its error, so that the outcome is reported as unknown.
                let is_inconclusive = error.is_retryable()
                    || matches!(error, ClientError::Untrusted { .. })
                    || matches!(error.status(), Some(401 | 403 | 408 | 500..));
                return Err(unknown_outcome_error
                    .filter(|_| is_inconclusive && error.outcome() == WriteOutcome::NotApplied)
                    .unwrap_or(error));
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
        let mut body = BytesMut::with_capacity(
            response.content_length().map_or(0, |length| length.min(1 << 20) as usize),
        );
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

    /// Once kvstore has responded, a proxy's error page means an outage instead of a wrong URL, so
    /// it counts as a lost connection. The statuses 502 to 504 are retried in any case.
    fn check_sender(&self, response: BufferedResponse) -> Result<BufferedResponse, ClientError> {
        let status = response.status;
        if response.is_from_kvstore() {
            self.is_url_confirmed.store(true, Ordering::Relaxed);
        } else if matches!(status, 200..300 | 404 | 408 | 500 | 501 | 505..)
            && self.is_url_confirmed.load(Ordering::Relaxed)
        {
            let reason = format!("a proxy in front of the server responded with HTTP {status}");
            return Err(ClientError::Interrupted { url: self.url().to_owned(), reason });
        }
        Ok(response)
    }

    pub(crate) fn transport_error(&self, error: &reqwest::Error) -> ClientError {
        // The innermost cause is the most informative, for example "Connection refused".
        let mut cause: &dyn std::error::Error = error;
        while let Some(inner) = cause.source() {
            cause = inner;
        }
        let reason =
            if error.is_timeout() { "the request timed out".to_owned() } else { cause.to_string() };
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
        if error.is_connect() || error.is_builder() {
            let reason = match &self.proxy {
                Some(proxy) => format!("could not connect through the proxy {proxy}: {reason}"),
                None => reason,
            };
            ClientError::Connect { url, reason }
        } else {
            ClientError::Interrupted { url, reason }
        }
    }
}

impl BufferedResponse {
    fn is_from_kvstore(&self) -> bool {
        if (200..300).contains(&self.status) {
            // The only HTML that the API returns is a stored value.
            !self.has_media_type("text/html") || self.headers.contains_key("kv-key")
        } else {
            self.problem().is_some_and(|problem| problem.kind.starts_with(PROBLEM_PREFIX))
        }
    }

    fn check_status(self, accepted: AcceptedStatus) -> Result<Self, ClientError> {
        let status = self.status;
        if (200..300).contains(&status) {
            return Ok(self);
        }
        match (status, self.problem()) {
            (404, Some(problem))
                if accepted == AcceptedStatus::KeyNotFound && problem.kind == KEY_NOT_FOUND =>
            {
                Ok(self)
            }
            (503, None)
                if accepted == AcceptedStatus::Unhealthy
                    && self.has_media_type("application/json") =>
            {
                Ok(self)
            }
            (503, None)
                if accepted == AcceptedStatus::Unready && self.has_media_type("text/plain") =>
            {
                Ok(self)
            }
            (412, Some(problem)) => Err(ClientError::ConditionFailed {
                problem: problem.into(),
                current: self.revision(),
            }),
            (429, problem) => {
                let detail = "a proxy in front of the server is limiting the request rate".into();
                let problem =
                    problem.unwrap_or_else(|| Problem { status, detail, ..Problem::default() });
                Err(ClientError::Refused {
                    problem: Problem { retry_after: self.retry_after(), ..problem }.into(),
                })
            }
            (400..500, Some(problem)) => Err(ClientError::Refused { problem: problem.into() }),
            // This response comes from a proxy, because a kvstore server would have sent a problem
            // document that states its size limit.
            (413, None) => {
                let detail =
                    "a proxy in front of the server rejected the request body as too large".into();
                Err(ClientError::Refused {
                    problem: Problem { status, detail, ..Problem::default() }.into(),
                })
            }
            // A TLS port explains in plain text that it received a plain HTTP request.
            (400, None) if self.has_media_type("text/plain") => {
                let detail = String::from_utf8_lossy(&self.body).trim().to_owned();
                Err(ClientError::Refused {
                    problem: Problem { status, detail, ..Problem::default() }.into(),
                })
            }
            (500.., problem) => Err(self.failed(problem)),
            (_, _) => {
                Err(ClientError::BadAnswer(format!("status {status} without a problem document")))
            }
        }
    }

    fn failed(&self, problem: Option<Problem>) -> ClientError {
        let problem = problem.unwrap_or_else(|| Problem {
            status: self.status,
            detail: "the server or a proxy in front of it failed without giving a reason".into(),
            ..Problem::default()
        });
        let not_applied = problem.outcome.as_deref() == Some("not_applied");
        ClientError::Failed {
            outcome: if not_applied { WriteOutcome::NotApplied } else { WriteOutcome::Unknown },
            retry_after: self.retry_after(),
            problem: problem.into(),
        }
    }

    /// Parses `Retry-After`, which is either a number of seconds or a date on the sender's clock
    /// (RFC 9110, 10.2.3).
    fn retry_after(&self) -> Option<Duration> {
        let date = |name| DateTimeParser::new().parse_timestamp(self.header(name)?).ok();
        let until = || {
            Some(
                date("retry-after")?.as_second()
                    - date("date").unwrap_or_else(jiff::Timestamp::now).as_second(),
            )
        };
        let seconds = self
            .header("retry-after")?
            .trim()
            .parse()
            .ok()
            .or_else(|| u64::try_from(until()?).ok())?;
        Some(Duration::from_secs(seconds.min(CLIENT_RETRY_AFTER_SECONDS_MAX)))
    }

    fn problem(&self) -> Option<Problem> {
        #[derive(Deserialize)]
        struct WireReason {
            reason: String,
        }
        let mut problem = serde_json::from_slice::<Problem>(&self.body)
            .ok()
            .filter(|problem| problem.status == self.status)?;
        // The reason code is appended to `detail`, because adding a field to `Problem` would break
        // programs that construct that struct.
        if let Ok(WireReason { reason }) = serde_json::from_slice(&self.body) {
            problem.detail = format!("{} The reason code is {reason}.", problem.detail);
        }
        Some(problem)
    }

    fn has_media_type(&self, media_type: &str) -> bool {
        self.header("content-type").is_some_and(|kind| kind.starts_with(media_type))
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns the revision from the `ETag`, with or without the `-raw` suffix.
    pub(crate) fn revision(&self) -> Option<Revision> {
        let tag = self.header("etag")?.trim_matches('"');
        tag.strip_suffix("-raw").unwrap_or(tag).parse().ok().map(Revision)
    }

    pub(crate) fn replayed(&self) -> bool {
        self.header("idempotency-replayed") == Some("true")
    }

    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        serde_json::from_slice(&self.body)
            .map_err(|error| ClientError::BadAnswer(format!("the body cannot be parsed: {error}")))
    }

    /// Fails if the response is for a different key than the request, which means that a proxy
    /// rewrote the path.
    pub(crate) fn check_key(&self, key: &Key) -> Result<(), ClientError> {
        let returned_key = self.header("kv-key").and_then(address::decode_key);
        match returned_key {
            Some(returned_key) if returned_key == key.as_str() => Ok(()),
            Some(returned_key) => Err(ClientError::BadAnswer(format!(
                "the request was for {key:?}, but the response is for {returned_key:?}"
            ))),
            None => Err(ClientError::BadAnswer("the KV-Key header is missing".into())),
        }
    }
}
