//! Defines `ApiProblem`, the RFC 9457 format of every error response.
//!
//! Internal error details are stored in `cause`. The middleware logs them once with the request ID,
//! and they are never sent to the client.

mod conversions;
mod kind;
mod log_limit;
mod reference;
#[cfg(test)]
mod tests;
mod validation;

use std::borrow::Cow;

use axum_core::body::Body;
use http::{HeaderName, HeaderValue, StatusCode, header};
use kvstore_service::RejectionReason;
use serde::Serialize;

pub(crate) use self::{
    kind::ProblemKind,
    validation::{BodyValidationError, ValidationErrors},
};
use crate::response::Response;

/// The prefix of every problem's `type` URI.
pub(crate) const TYPE_PREFIX: &str = "urn:kvstore:problem:";

/// Whether a failed write may have been applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum FailedWriteOutcome {
    NotApplied,
    Unknown,
}

/// An error to be sent to the client. It is boxed to keep `Result` values small.
#[derive(Debug)]
pub(crate) struct ApiProblem(Box<ProblemData>);

#[derive(Debug)]
struct ProblemData {
    kind: ProblemKind,
    detail: Cow<'static, str>,
    errors: ValidationErrors,
    /// The reason code of a *rejection*, which is an error caused by the server's load or state.
    reason: Option<RejectionReason>,
    /// Sent only in a 5xx response to a write.
    outcome: FailedWriteOutcome,
    headers: Vec<(HeaderName, HeaderValue)>,
    cause: Option<String>,
    /// Whether the document repeats `detail` as `error` for the clients of the Redis endpoints.
    has_error_field: bool,
}

#[derive(Serialize)]
struct ProblemDocument<'a> {
    r#type: String,
    title: &'a str,
    status: u16,
    detail: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    errors: &'a [BodyValidationError],
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<FailedWriteOutcome>,
    request_id: &'a str,
}

impl ApiProblem {
    /// Creates a problem. `detail` should tell the reader what went wrong and what to do.
    pub(crate) fn new(kind: ProblemKind, detail: impl Into<Cow<'static, str>>) -> Self {
        Self(Box::new(ProblemData {
            kind,
            detail: detail.into(),
            errors: ValidationErrors::default(),
            reason: None,
            outcome: FailedWriteOutcome::NotApplied,
            headers: Vec::new(),
            cause: None,
            has_error_field: false,
        }))
    }

    /// Creates a problem that lists validation errors.
    pub(crate) fn with_errors(kind: ProblemKind, errors: ValidationErrors) -> Self {
        let mut problem = Self::new(kind, errors.summary(kind));
        problem.0.errors = errors;
        problem
    }

    /// Adds a header to the response.
    pub(crate) fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.0.headers.push((name, value));
        self
    }

    /// Closes the connection after the response, without reading the rest of the request.
    pub(crate) fn close(self) -> Self {
        self.header(header::CONNECTION, HeaderValue::from_static("close"))
    }

    /// Closes the connection if the request was shed, because the connection also adds load.
    pub(crate) fn close_if_overloaded(self) -> Self {
        if self.0.kind == ProblemKind::Overloaded { self.close() } else { self }
    }

    /// Sets whether `detail` is repeated as `error`, which is the field that Upstash's clients read.
    pub(crate) fn with_error_field(mut self, has_error_field: bool) -> Self {
        self.0.has_error_field = has_error_field;
        self
    }

    fn retry_later(self) -> Self {
        self.header(header::RETRY_AFTER, HeaderValue::from_static("1"))
    }

    fn outcome_unknown(mut self) -> Self {
        self.0.outcome = FailedWriteOutcome::Unknown;
        self
    }

    pub(crate) fn cause(mut self, cause: impl ToString) -> Self {
        self.0.cause = Some(cause.to_string());
        self
    }

    /// Creates the problem for a handler that panicked. The outcome of a write is unknown in this
    /// case.
    pub(crate) fn panicked(message: &str) -> Self {
        Self::new(
            ProblemKind::Internal,
            "An internal error occurred. Please report it and include the request ID.",
        )
        .outcome_unknown()
        .cause(format!("a handler panicked: {message}"))
    }

    /// Creates the problem for a list of calls that have run, but whose responses cannot be sent.
    pub(crate) fn responses_lost() -> Self {
        let mut problem = Self::new(
            ProblemKind::OutcomeUnknown,
            "The calls have run, but there is not enough memory for their responses. Repeat them \
             separately, with the same idempotency keys.",
        );
        problem.0.reason = Some(RejectionReason::MemoryFull);
        problem.outcome_unknown()
    }

    /// Logs the internal cause, if there is one. Rejections are logged at a limited rate.
    pub(crate) fn log(&self, request_id: &str, operation: &str) {
        let Some(cause) = &self.0.cause else { return };

        let status = self.0.kind.status().as_u16();
        let reason = self.0.reason.map(RejectionReason::code);
        if let Some(reason) = reason
            && !log_limit::allows(status, reason)
        {
            return;
        }
        tracing::error!(request_id, operation, status, reason, cause, "request failed");
    }

    /// Returns the status and the JSON body. If `is_write` is set, a 5xx body includes the write's
    /// outcome.
    fn document(&self, request_id: &str, is_write: bool) -> (StatusCode, String) {
        let status = self.0.kind.status();
        let slug = self.0.kind.slug();
        let title = self.0.kind.title();
        let document = ProblemDocument {
            r#type: format!("{TYPE_PREFIX}{slug}"),
            title,
            status: status.as_u16(),
            detail: &self.0.detail,
            error: self.0.has_error_field.then_some(&*self.0.detail),
            errors: &self.0.errors.list,
            reason: self.0.reason.map(RejectionReason::code),
            outcome: (is_write && status.is_server_error()).then_some(self.0.outcome),
            request_id,
        };

        // Serialization cannot fail, because the document contains only strings and numbers.
        (status, serde_json::to_string(&document).unwrap_or_default())
    }

    /// Returns the JSON of a read's problem, for a response whose status has already been sent.
    pub(crate) fn to_json(&self, request_id: &str) -> String {
        let is_write = false;
        self.document(request_id, is_write).1
    }

    /// Serializes a complete HTTP response for a connection that is being closed before a full
    /// request was received.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        // Neither the request ID nor the operation is known, and the request may have been a write.
        let request_id = "-";
        let may_be_write = true;
        let (status, body) = self.document(request_id, may_be_write);

        let is_rejection = self.0.reason.is_some();
        let retry = if is_rejection { "retry-after: 1\r\n" } else { "" };
        let fields = "content-type: application/problem+json\r\ncache-control: no-store\r\n\
         connection: close";

        format!(
            "HTTP/1.1 {status}\r\n{retry}{fields}\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        )
        .into_bytes()
    }

    /// Converts the problem into a response. A rejection's reason is attached as an extension for
    /// the request log.
    pub(crate) fn into_response(self, request_id: &str, is_write: bool) -> Response {
        let (status, body) = self.document(request_id, is_write);
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = status;
        if let Some(reason) = self.0.reason {
            response.extensions_mut().insert(reason);
        }

        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert(header::VARY, HeaderValue::from_static("Accept"));
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        for (name, value) in self.0.headers {
            headers.insert(name, value);
        }

        response
    }
}

/// Formats an error message as a sentence by capitalizing it and adding a period.
pub(crate) fn sentence(text: &str) -> String {
    let mut chars = text.chars();
    let Some(first) = chars.next() else { return String::new() };
    format!("{}{}.", first.to_uppercase(), chars.as_str())
}
