//! Maps service errors, rejections and Redis errors to problems.

use http::{HeaderName, HeaderValue};
use kvstore_service::{
    RedisFailure, Rejection, RejectionClass, RejectionReason, ServiceError, StoreError,
};
use kvstore_types::limits::PAGE_BYTES_MAX;

use super::{ApiProblem, ProblemKind, ValidationErrors, sentence};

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
            ServiceError::PatchDropsFieldTtls => {
                Self::new(ProblemKind::PatchConflict, error.to_string())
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
        let code = text.split(' ').next().unwrap_or_default();
        let kind = if code == "UNKNOWN" {
            ProblemKind::OutcomeUnknown
        } else if is_from_server {
            kind_of_server_error(code, reason)
        } else {
            // A script can return any code, even after it has written, so its code must not be
            // turned into a status that invites a retry.
            ProblemKind::CommandFailed
        };

        let mut problem = with_retry_advice(kind, text);
        problem.0.reason = reason;
        problem
    }
}

/// Classifies a Redis error whose code was chosen by the server.
fn kind_of_server_error(code: &str, reason: Option<RejectionReason>) -> ProblemKind {
    if reason == Some(RejectionReason::RateLimited) {
        return ProblemKind::RateLimited;
    }

    match code {
        "NOAUTH" => ProblemKind::Unauthorized,
        "NOPERM" => ProblemKind::Forbidden,
        "OOM" => ProblemKind::NoSpace,
        "TRYAGAIN" | "CLUSTERDOWN" | "READONLY" => ProblemKind::Unavailable,
        _ => ProblemKind::CommandFailed,
    }
}

/// Creates a problem that tells the client whether it may retry, and whether a write may have been
/// applied.
fn with_retry_advice(kind: ProblemKind, detail: String) -> ApiProblem {
    let problem = ApiProblem::new(kind, detail);
    match kind {
        ProblemKind::RateLimited | ProblemKind::Overloaded | ProblemKind::Unavailable => {
            problem.retry_later()
        }
        ProblemKind::OutcomeUnknown => problem.outcome_unknown(),
        _ => problem,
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

pub(super) fn from_rejection(rejection: Rejection) -> ApiProblem {
    let kind = match rejection.class {
        RejectionClass::RateLimited => ProblemKind::RateLimited,
        RejectionClass::Overloaded => ProblemKind::Overloaded,
        RejectionClass::Unavailable => ProblemKind::Unavailable,
        RejectionClass::NoSpace => ProblemKind::NoSpace,
        RejectionClass::OutcomeUnknown => ProblemKind::OutcomeUnknown,
    };

    let mut problem = with_retry_advice(kind, sentence(&rejection.detail()));
    problem.0.reason = Some(rejection.reason);
    if kind == ProblemKind::RateLimited {
        // `r` is the remaining quota, and `t` is the number of seconds until the quota resets.
        problem = problem.header(
            HeaderName::from_static("ratelimit"),
            HeaderValue::from_static("\"token\";r=0;t=1"),
        );
    }

    // For a full disk, the response already contains the cause, so it is not logged.
    if kind != ProblemKind::NoSpace {
        problem.0.cause = rejection.cause.map(String::from);
    }
    problem
}

fn from_store(error: StoreError) -> ApiProblem {
    match error {
        StoreError::Rejected(_) | StoreError::Unknown(_) => ServiceError::from(error).into(),
        // More memory does not raise the size limit of a response.
        StoreError::TooLarge { limit } if limit == PAGE_BYTES_MAX as u64 => ApiProblem::new(
            ProblemKind::TooLarge,
            format!(
                "The requested values exceed {limit} bytes, which is the limit of one response. \
                 Request fewer keys at a time."
            ),
        ),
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
