//! Defines `ApiProblem`, the RFC 9457 format of every error response, and the problem types.
//!
//! Internal error details are stored in `cause`. The middleware logs them once with the request ID,
//! and they are never sent to the client.

mod conversions;
mod log_limit;
mod reference;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use axum_core::body::Body;
use http::{HeaderName, HeaderValue, StatusCode, header};
use kvstore_service::RejectionReason;
use serde::Serialize;

use crate::{limits::PROBLEM_ERRORS_MAX, response::Response};

/// The prefix of every problem's `type` URI.
pub(crate) const TYPE_PREFIX: &str = "urn:kvstore:problem:";

macro_rules! kinds {
    ($($(#[doc = $doc:literal])+ $name:ident $status:ident $slug:literal $title:literal)*) => {
        /// The type of a problem.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum ProblemKind { $($(#[doc = $doc])+ $name,)* }

        impl ProblemKind {
            /// All kinds, ordered by status.
            #[cfg(test)]
            pub(crate) const ALL: &[Self] = &[$(Self::$name),*];

            pub(crate) const fn status(self) -> StatusCode {
                match self { $(Self::$name => StatusCode::$status,)* }
            }

            /// Returns the suffix of the `type` URI.
            pub(crate) const fn slug(self) -> &'static str {
                match self { $(Self::$name => $slug,)* }
            }

            pub(crate) const fn title(self) -> &'static str {
                match self { $(Self::$name => $title,)* }
            }

            /// Returns the doc comment, which explains the problem type in one sentence.
            #[cfg(test)]
            const fn documentation(self) -> &'static str {
                match self { $(Self::$name => concat!($($doc),+),)* }
            }
        }
    };
}

// The doc comments become the "Meaning" column of `docs/reference/errors.md`. Titles cannot be
// reworded for this purpose, because they are part of the API.
kinds! {
    /// The request is malformed, for example because a header is missing, repeated or invalid.
    BadRequest BAD_REQUEST "bad-request" "The request can't be understood"
    /// The key in the request is not a valid key, or its percent-encoding is wrong.
    BadKey BAD_REQUEST "bad-key" "The key is not valid"
    /// A query parameter has an invalid value or is not accepted by this operation.
    BadQuery BAD_REQUEST "bad-query" "A query parameter is not valid"
    /// The request body could not be parsed as JSON.
    BadJson BAD_REQUEST "bad-json" "The body is not valid JSON"
    /// The request body failed validation, for example because a field is missing or has the wrong
    /// type.
    BadBody BAD_REQUEST "bad-body" "The body does not have the form that the operation takes"
    /// A precondition header, such as `If-Match`, is malformed or is not supported by this
    /// operation.
    BadCondition BAD_REQUEST "bad-condition" "A condition is not valid"
    /// A Redis command that was sent over HTTP failed. `detail` contains the Redis error.
    CommandFailed BAD_REQUEST "command-failed" "The Redis command returned an error"
    /// The request has no token, or its token or signed URL is invalid, expired or revoked.
    Unauthorized UNAUTHORIZED "unauthorized" "A valid token is needed"
    /// The token does not have permission for this operation or key.
    Forbidden FORBIDDEN "forbidden" "The caller does not have the right"
    /// A browser sent the request from a web page whose origin is not listed in
    /// `KVSTORE_CORS_ORIGINS`.
    CrossOrigin FORBIDDEN "cross-origin" "A page of another origin sent the request"
    /// The URL path does not match any API endpoint.
    UnknownPath NOT_FOUND "unknown-path" "There is nothing at this path"
    /// The key was never written, was deleted, or has expired.
    KeyNotFound NOT_FOUND "key-not-found" "The key does not exist"
    /// The token that the request tries to manage does not exist.
    TokenNotFound NOT_FOUND "token-not-found" "There is no token with this name"
    /// The endpoint exists but does not support this HTTP method.
    MethodNotAllowed METHOD_NOT_ALLOWED "method-not-allowed" "The path does not take this method"
    /// The client sent the request body too slowly or stopped sending it.
    BodyTimeout REQUEST_TIMEOUT "body-timeout" "The body did not arrive in time"
    /// The client started a request but did not finish sending its headers before the timeout.
    HeaderTimeout REQUEST_TIMEOUT "head-timeout" "The request headers did not arrive in time"
    /// The server is already running its maximum number of concurrent backups.
    TooManyBackups CONFLICT "backup-under-way" "Too many backups are in progress"
    /// The token could not be created or revoked, for example because its name is already in use or
    /// the token limit has been reached.
    TokenConflict CONFLICT "tokens-do-not-fit" "The tokens can't be changed so"
    /// The patch cannot be applied to the key's current value.
    PatchConflict CONFLICT "patch-does-not-fit" "The patch does not fit the value"
    /// The key does not hold a collection, or it holds a different type of collection than the
    /// request names.
    WrongType CONFLICT "wrong-type" "The key holds another type of value"
    /// A listing with `redis_names=true` has reached a hash with field TTLs, but does not have the
    /// parameter `field_ttls`.
    FieldTtlsOmitted CONFLICT "field-ttls-omitted" "The listing would omit field TTLs"
    /// The cluster cannot make the requested change to its members in its current state.
    MembershipConflict CONFLICT "members-do-not-fit" "The membership change is not allowed"
    /// The changes after the change feed cursor are no longer retained, or the cursor belongs to a
    /// different store.
    ChangesPurged GONE "changes-purged" "The changes are not kept any more"
    /// The key's current state does not satisfy a precondition of the request, such as `If-Match`.
    PreconditionFailed PRECONDITION_FAILED "precondition-failed" "A condition did not hold"
    /// The request body, a value, or the total size of the requested values exceeds a size limit.
    TooLarge PAYLOAD_TOO_LARGE "too-large" "The request exceeds a size limit"
    /// The operation does not support the request's `Content-Type` or `Content-Encoding`.
    MediaType UNSUPPORTED_MEDIA_TYPE "unsupported-media-type"
        "The body has a media type that the operation does not take"
    /// The `Range` header asks only for bytes that the value does not have.
    RangeNotSatisfiable RANGE_NOT_SATISFIABLE "range-does-not-fit"
        "The range starts after the end of the value"
    /// The `Host` header names a host that `KVSTORE_ALLOWED_HOSTS` does not allow.
    WrongHost MISDIRECTED_REQUEST "wrong-host" "The request is for another host"
    /// An earlier request used the same `Idempotency-Key` with a different payload.
    IdempotencyMismatch UNPROCESSABLE_ENTITY "idempotency-mismatch"
        "The idempotency key was used for another request"
    /// The client sent more requests per second than its token allows.
    RateLimited TOO_MANY_REQUESTS "rate-limited" "The token's rate limit was exceeded"
    /// The request has more than 64 headers, or its request line and headers exceed 32 KiB. The
    /// response may have no body.
    HeadersTooLarge REQUEST_HEADER_FIELDS_TOO_LARGE "head-too-large" "The head is too large"
    /// The server hit a bug or could not read its data, and logged the cause with the `request_id`.
    Internal INTERNAL_SERVER_ERROR "internal" "An internal error occurred"
    /// The operation is not available in this deployment, such as a backup on PostgreSQL.
    NotSupported NOT_IMPLEMENTED "not-supported" "This store can't do that"
    /// The server rejected the request because it is at a capacity limit, which the [reason
    /// code](#reason-codes) identifies.
    Overloaded SERVICE_UNAVAILABLE "overloaded" "The server is overloaded"
    /// The node cannot serve the request in its current state, which the [reason
    /// code](#reason-codes) identifies.
    Unavailable SERVICE_UNAVAILABLE "unavailable" "The server is temporarily unavailable"
    /// The server could not confirm the write, so it [may or may not have been
    /// applied](../concepts.md#write-outcomes).
    OutcomeUnknown GATEWAY_TIMEOUT "outcome-unknown" "The outcome of the write is unknown"
    /// The write was rejected because disk space, inodes or a disk quota ran out.
    NoSpace INSUFFICIENT_STORAGE "no-space" "There is no disk space for the write"
}

/// Whether a failed write may have been applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum FailedWriteOutcome {
    NotApplied,
    Unknown,
}

/// A validation error in a request body.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct BodyValidationError {
    /// A JSON pointer (RFC 6901) into the body.
    pub(crate) pointer: String,
    pub(crate) detail: String,
}

/// Collects validation errors. All errors are counted, but only the first `PROBLEM_ERRORS_MAX` are
/// stored.
#[derive(Debug, Default)]
pub(crate) struct ValidationErrors {
    list: Vec<BodyValidationError>,
    count: usize,
}

impl ValidationErrors {
    pub(crate) fn push(&mut self, pointer: impl Into<String>, detail: impl Into<String>) {
        self.count += 1;
        if self.list.len() < PROBLEM_ERRORS_MAX {
            self.list.push(BodyValidationError { pointer: pointer.into(), detail: detail.into() });
        }
    }

    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    /// Returns the `detail` of a problem that lists these errors.
    fn summary(&self, kind: ProblemKind) -> String {
        let count = self.count;
        if count == 1
            && let Some(only) = self.list.first()
        {
            let subject = if only.pointer.is_empty() { "The body" } else { &only.pointer };
            return format!("{subject}: {}.", only.detail);
        }
        if kind == ProblemKind::PreconditionFailed {
            return format!("{count} preconditions failed. See errors.");
        }

        let listed = self.list.len();
        if count > listed {
            format!("The body has {count} validation errors. The first {listed} are listed.")
        } else {
            format!("The body has {count} validation errors. See errors.")
        }
    }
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

    fn cause(mut self, cause: impl ToString) -> Self {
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
        let should_log = reason.is_none_or(|reason| log_limit::allows(status, reason));
        if should_log {
            tracing::error!(request_id, operation, status, reason, cause, "request failed");
        }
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
