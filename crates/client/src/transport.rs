//! Sends a single attempt of a request, reads its response, and classifies connection errors.

use std::sync::atomic::Ordering;

use bytes::BytesMut;
use kvstore_types::limits::CLIENT_ANSWER_BYTES_MAX;
use reqwest::RequestBuilder;

use crate::{
    Client, ClientError,
    limits::CLIENT_PROBE_BYTES_MAX,
    response::{AcceptedStatus, BufferedResponse},
};

/// The most memory that a `Content-Length` header can reserve before the body arrives.
const BODY_PREALLOCATION_BYTES_MAX: u64 = 1 << 20;

impl Client {
    pub(crate) async fn send_once(
        &self,
        request: RequestBuilder,
    ) -> Result<reqwest::Response, ClientError> {
        let response = request.send().await.map_err(|error| self.transport_error(&error))?;
        self.has_responded.store(true, Ordering::Relaxed);
        Ok(response)
    }

    pub(crate) async fn buffer_response(
        &self,
        mut response: reqwest::Response,
        accepted: AcceptedStatus,
    ) -> Result<BufferedResponse, ClientError> {
        let status = response.status().as_u16();
        let headers = response.headers().clone();

        let capacity = response.content_length().unwrap_or(0).min(BODY_PREALLOCATION_BYTES_MAX);
        let mut body = BytesMut::with_capacity(capacity as usize);
        let limit = body_bytes_max(accepted);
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

const fn body_bytes_max(accepted: AcceptedStatus) -> usize {
    match accepted {
        // The response to a readiness probe should be a single word.
        AcceptedStatus::Unready => CLIENT_PROBE_BYTES_MAX,
        AcceptedStatus::Success | AcceptedStatus::KeyNotFound | AcceptedStatus::Unhealthy => {
            CLIENT_ANSWER_BYTES_MAX
        }
    }
}

/// Returns the innermost cause, which is the most informative, for example "Connection refused".
fn root_cause(error: &reqwest::Error) -> &dyn std::error::Error {
    let mut cause: &dyn std::error::Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause
}
