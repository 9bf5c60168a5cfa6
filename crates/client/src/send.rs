//! Sends requests and retries them when that is safe. `retries.rs` decides whether to retry.
//!
//! An error describes only its own attempt, but the caller needs the outcome of the whole call.
//! Suppose that a write with an idempotency key loses its response, and that the retry cannot
//! connect. The last error means "not applied", although the first attempt may have been applied.
//! The call therefore returns the first attempt's error (`error_to_report`).

use std::sync::atomic::Ordering;

use reqwest::RequestBuilder;

pub(crate) use crate::retries::RetrySafety;
use crate::{
    Client, ClientError, WriteOutcome,
    response::{AcceptedStatus, BufferedResponse},
    retries::RetryState,
};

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
            self.attempt(build(), accepted).await?.check_status(accepted)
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
            self.buffer_response(response, AcceptedStatus::Success)
                .await?
                .check_status(AcceptedStatus::Success)?;
            Err(ClientError::BadAnswer(format!("expected a download, but got status {status}")))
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
