//! Defines `ApiProblem`, the RFC 9457 format of every error response, and maps service errors to
//! problems.
//!
//! Internal error details are stored in `cause`. The middleware logs them once with the request ID,
//! and they are never sent to the client.

use std::borrow::Cow;

use axum_core::body::Body;
use http::{HeaderName, HeaderValue, StatusCode, header};
use kvstore_service::{
    RedisFailure, Rejection, RejectionClass, RejectionReason, ServiceError, StoreError,
};
use serde::Serialize;

use crate::{limits::PROBLEM_ERRORS_MAX, response::Response};

/// The prefix of every problem's `type` URI.
pub(crate) const TYPE_PREFIX: &str = "urn:kvstore:problem:";

macro_rules! kinds {
    ($($name:ident $status:ident $slug:literal $title:literal)*) => {
        /// The type of a problem.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum ProblemKind { $($name,)* }

        impl ProblemKind {
            /// All kinds, ordered by status.
            #[cfg(test)]
            pub(crate) const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns the status, the suffix of the `type` URI, and the title.
            pub(crate) const fn definition(self) -> (StatusCode, &'static str, &'static str) {
                match self { $(Self::$name => (StatusCode::$status, $slug, $title),)* }
            }
        }
    };
}

kinds! {
    BadRequest          BAD_REQUEST "bad-request" "The request can't be understood"
    BadKey              BAD_REQUEST "bad-key" "The key is not valid"
    BadQuery            BAD_REQUEST "bad-query" "A query parameter is not valid"
    BadJson             BAD_REQUEST "bad-json" "The body is not valid JSON"
    BadBody            BAD_REQUEST "bad-body" "The body does not have the form that the operation \
        takes"
    BadCondition        BAD_REQUEST "bad-condition" "A condition is not valid"
    CommandFailed       BAD_REQUEST "command-failed" "The Redis command returned an error"
    Unauthorized        UNAUTHORIZED "unauthorized" "A valid token is needed"
    Forbidden           FORBIDDEN "forbidden" "The caller does not have the right"
    CrossOrigin         FORBIDDEN "cross-origin" "A page of another origin sent the request"
    UnknownPath         NOT_FOUND "unknown-path" "There is nothing at this path"
    KeyNotFound         NOT_FOUND "key-not-found" "The key does not exist"
    TokenNotFound       NOT_FOUND "token-not-found" "There is no token with this name"
    MethodNotAllowed    METHOD_NOT_ALLOWED "method-not-allowed" "The path does not take this method"
    BodyTimeout         REQUEST_TIMEOUT "body-timeout" "The body did not arrive in time"
    HeaderTimeout         REQUEST_TIMEOUT "head-timeout" "The request headers did not arrive in \
        time"
    TooManyBackups      CONFLICT "backup-under-way" "Too many backups are in progress"
    TokenConflict         CONFLICT "tokens-do-not-fit" "The tokens can't be changed so"
    PatchConflict               CONFLICT "patch-does-not-fit" "The patch does not fit the value"
    WrongType           CONFLICT "wrong-type" "The key holds another type of value"
    MembershipConflict        CONFLICT "members-do-not-fit" "The membership change is not allowed"
    ChangesPurged       GONE "changes-purged" "The changes are not kept any more"
    PreconditionFailed  PRECONDITION_FAILED "precondition-failed" "A condition did not hold"
    TooLarge            PAYLOAD_TOO_LARGE "too-large" "The request exceeds a size limit"
    MediaType           UNSUPPORTED_MEDIA_TYPE "unsupported-media-type" "The body has a media type that the operation does not take"
    RangeNotSatisfiable          RANGE_NOT_SATISFIABLE "range-does-not-fit" "The range starts after the end of the value"
    WrongHost           MISDIRECTED_REQUEST "wrong-host" "The request is for another host"
    IdempotencyMismatch UNPROCESSABLE_ENTITY "idempotency-mismatch" "The idempotency key was used \
        for another request"
    RateLimited         TOO_MANY_REQUESTS "rate-limited" "The token's rate limit was exceeded"
    HeadersTooLarge        REQUEST_HEADER_FIELDS_TOO_LARGE "head-too-large" "The head is too large"
    Internal            INTERNAL_SERVER_ERROR "internal" "An internal error occurred"
    NotSupported        NOT_IMPLEMENTED "not-supported" "This store can't do that"
    Overloaded          SERVICE_UNAVAILABLE "overloaded" "The server is overloaded"
    Unavailable         SERVICE_UNAVAILABLE "unavailable" "The server is temporarily unavailable"
    OutcomeUnknown      GATEWAY_TIMEOUT "outcome-unknown" "The outcome of the write is unknown"
    NoSpace             INSUFFICIENT_STORAGE "no-space" "There is no disk space for the write"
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
}

/// An error to be sent to the client. It is boxed to keep `Result` values small.
#[derive(Debug)]
pub(crate) struct ApiProblem(Box<ProblemData>);

#[derive(Debug)]
struct ProblemData {
    kind: ProblemKind,
    detail: Cow<'static, str>,
    errors: ValidationErrors,
    reason: Option<RejectionReason>,
    outcome: FailedWriteOutcome,
    headers: Vec<(HeaderName, HeaderValue)>,
    cause: Option<String>,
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
        let (detail, outcome) = (detail.into(), FailedWriteOutcome::NotApplied);
        Self(Box::new(ProblemData {
            kind,
            detail,
            errors: ValidationErrors::default(),
            reason: None,
            outcome,
            headers: Vec::new(),
            cause: None,
            has_error_field: false,
        }))
    }

    /// Creates a problem that lists validation errors.
    pub(crate) fn with_errors(kind: ProblemKind, errors: ValidationErrors) -> Self {
        let detail = match errors.list.first() {
            Some(only) if errors.count == 1 => {
                format!(
                    "{}: {}.",
                    if only.pointer.is_empty() { "The body" } else { &only.pointer },
                    only.detail
                )
            }
            _ if kind == ProblemKind::PreconditionFailed => {
                format!("{} preconditions failed. See errors.", errors.count)
            }
            _ if errors.count > errors.list.len() => {
                format!(
                    "The body has {} validation errors. The first {} are listed.",
                    errors.count,
                    errors.list.len()
                )
            }
            _ => format!("The body has {} validation errors. See errors.", errors.count),
        };

        let mut problem = Self::new(kind, detail);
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
        if let Some(cause) = &self.0.cause {
            let (status, reason) =
                (self.0.kind.definition().0.as_u16(), self.0.reason.map(RejectionReason::code));
            if reason.is_none_or(|reason| log_limit::allows(status, reason)) {
                tracing::error!(request_id, operation, status, reason, cause, "request failed");
            }
        }
    }

    /// Returns the status and the JSON body. If `is_write` is set, a 5xx body includes the write's
    /// outcome.
    fn document(&self, request_id: &str, is_write: bool) -> (StatusCode, String) {
        let (status, slug, title) = self.0.kind.definition();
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
        (status, serde_json::to_string(&document).unwrap_or_default())
    }

    /// Serializes a complete HTTP response for a connection that is being closed before a full
    /// request was received.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        let (status, body) = self.document("-", true);
        let retry = if self.0.reason.is_some() { "retry-after: 1\r\n" } else { "" };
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
    chars
        .next()
        .map_or_else(String::new, |first| format!("{}{}.", first.to_uppercase(), chars.as_str()))
}

impl From<ServiceError> for ApiProblem {
    fn from(error: ServiceError) -> Self {
        match error {
            ServiceError::ValueTooLarge { item, .. } => {
                kvstore_service::log_setting_once("--max-value-bytes", &error);
                invalid_field(ProblemKind::TooLarge, item, "value", &error)
            }
            ServiceError::InvalidCollection { item, .. } => {
                invalid_field(ProblemKind::BadBody, item, "value", &error)
            }
            ServiceError::ExpiryPassed { item, .. } => {
                invalid_field(ProblemKind::BadBody, item, "expires_at", &error)
            }
            ServiceError::TooManyKeys { .. } => Self::new(ProblemKind::BadBody, error.to_string()),
            ServiceError::IdempotencyMismatch => Self::new(
                ProblemKind::IdempotencyMismatch,
                "This idempotency key was already used with a different payload. Use a new key \
                 for each new request.",
            ),
            ServiceError::Rejected(rejection) => from_rejection(rejection.report()),
            ServiceError::Forbidden { .. } => {
                Self::new(ProblemKind::Forbidden, sentence(&error.to_string()))
            }
            ServiceError::TokenRevoked => {
                Self::new(ProblemKind::Unauthorized, sentence(&error.to_string()))
            }
            ServiceError::TokenConflict(_) => {
                Self::new(ProblemKind::TokenConflict, sentence(&error.to_string()))
            }
            ServiceError::TooManyBackups => Self::new(
                ProblemKind::TooManyBackups,
                "The maximum number of backups is already in progress. Wait for one to finish or \
                 stop its client, and then retry.",
            ),
            ServiceError::Store(store) => from_store(store),
        }
    }
}

impl From<RejectionReason> for ApiProblem {
    fn from(reason: RejectionReason) -> Self {
        ServiceError::from(reason).into()
    }
}

impl From<RedisFailure> for ApiProblem {
    fn from(RedisFailure { text, is_from_server, reason, .. }: RedisFailure) -> Self {
        let problem_for = |kind| Self::new(kind, text.clone());
        let mut problem = match text.split(' ').next().unwrap_or_default() {
            "UNKNOWN" => problem_for(ProblemKind::OutcomeUnknown).outcome_unknown(),
            _ if !is_from_server => problem_for(ProblemKind::CommandFailed),
            _ if reason == Some(RejectionReason::RateLimited) => {
                problem_for(ProblemKind::RateLimited).retry_later()
            }
            "NOAUTH" => problem_for(ProblemKind::Unauthorized),
            "NOPERM" => problem_for(ProblemKind::Forbidden),
            "OOM" => problem_for(ProblemKind::NoSpace),
            "TRYAGAIN" | "CLUSTERDOWN" | "READONLY" => {
                problem_for(ProblemKind::Unavailable).retry_later()
            }
            _ => problem_for(ProblemKind::CommandFailed),
        };
        problem.0.reason = reason;
        problem
    }
}

/// Returns the problem for an invalid field. `item` is the index of the batch item that contains
/// the field, or `None` for a put.
fn invalid_field(
    kind: ProblemKind,
    item: Option<usize>,
    field: &str,
    error: &ServiceError,
) -> ApiProblem {
    let pointer =
        item.map_or_else(|| format!("/{field}"), |index| format!("/items/{index}/{field}"));
    let mut errors = ValidationErrors::default();
    errors.push(pointer, error.to_string());
    ApiProblem::with_errors(kind, errors)
}

fn from_rejection(rejection: Rejection) -> ApiProblem {
    let problem_for = |kind| ApiProblem::new(kind, sentence(&rejection.detail()));
    let mut problem = match rejection.class {
        RejectionClass::RateLimited => problem_for(ProblemKind::RateLimited).retry_later().header(
            HeaderName::from_static("ratelimit"),
            HeaderValue::from_static("\"token\";r=0;t=1"),
        ),
        RejectionClass::Overloaded => problem_for(ProblemKind::Overloaded).retry_later(),
        RejectionClass::Unavailable => problem_for(ProblemKind::Unavailable).retry_later(),
        RejectionClass::NoSpace => problem_for(ProblemKind::NoSpace),
        RejectionClass::OutcomeUnknown => {
            problem_for(ProblemKind::OutcomeUnknown).outcome_unknown()
        }
    };
    problem.0.reason = Some(rejection.reason);
    // For a full disk, the response already contains the cause, so it is not logged.
    problem.0.cause =
        rejection.cause.filter(|_| rejection.class != RejectionClass::NoSpace).map(String::from);
    problem
}

fn from_store(error: StoreError) -> ApiProblem {
    match error {
        StoreError::Rejected(_) | StoreError::Unknown(_) => ServiceError::from(error).into(),
        StoreError::TooLarge { limit } => ApiProblem::new(
            ProblemKind::TooLarge,
            format!(
                "The request needs more than {limit} bytes of memory for its values. Use fewer \
                 keys or elements at a time, or increase --memory-mb."
            ),
        ),
        StoreError::Membership(reason) => ApiProblem::new(
            ProblemKind::MembershipConflict,
            format!("The cluster membership cannot be changed: {reason}."),
        ),
        StoreError::Purged => ApiProblem::new(
            ProblemKind::ChangesPurged,
            "The changes after this cursor are no longer retained, or the cursor belongs to a \
             different store. Request a new cursor by omitting it, list the keys, and then \
             continue from the new cursor.",
        ),
        StoreError::Corrupt(_) => ApiProblem::new(
            ProblemKind::Internal,
            "Stored data needed for this request is corrupt. See the server log.",
        )
        .cause(error),
        StoreError::Checkpoint(_) => ApiProblem::new(
            ProblemKind::Internal,
            "A checkpoint of the data could not be created. See the server log.",
        )
        .cause(error),
        StoreError::NotSupported(reason) => ApiProblem::new(
            ProblemKind::NotSupported,
            format!("This operation is not supported: {reason}."),
        ),
        StoreError::Read(_) => ApiProblem::new(
            ProblemKind::Internal,
            "Stored data could not be read. See the server log.",
        )
        .cause(error),
    }
}

mod log_limit;
mod reference;
#[cfg(test)]
mod tests;
