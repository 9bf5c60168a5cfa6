//! Lists in the OpenAPI document which problems each operation can return, and builds the table of
//! all problem types.

use std::{collections::BTreeMap, fmt::Write};

use http::Method;
use utoipa::openapi::{Content, Ref, RefOr, Response, path::Operation as OpenApiOperation};

use super::problem_examples::{Access, example_name};
use crate::{
    operation::{Operation, Route, with_operations},
    problem::{ProblemKind, TYPE_PREFIX},
};

pub(super) const PROBLEM_MEDIA_TYPE: &str = "application/problem+json";

// `with_operations!` calls this macro with the operation table of `operation.rs`. Only the first
// and the last column are used here: the operation and its own problem kinds.
macro_rules! define {
    ($($operation:ident $view:ident $class:ident $routes:tt [$($problem:ident),*])+) => {
        /// Returns the problems that `operation` can return in addition to those of its class.
        const fn own_problems(operation: Operation) -> &'static [ProblemKind] {
            match operation {
                $(Operation::$operation => &[$(ProblemKind::$problem),*],)+
                Operation::Unknown => &[],
            }
        }
    };
}
with_operations!(define);

/// Problems that any operation can return because they do not depend on its handler.
const COMMON_PROBLEMS: &[ProblemKind] = &[
    ProblemKind::BadRequest,
    ProblemKind::HeaderTimeout,
    ProblemKind::WrongHost,
    ProblemKind::HeadersTooLarge,
    ProblemKind::Internal,
    ProblemKind::Overloaded,
];
const BODY_PROBLEMS: &[ProblemKind] = &[
    ProblemKind::BadJson,
    ProblemKind::BadBody,
    ProblemKind::BodyTimeout,
    ProblemKind::TooLarge,
    ProblemKind::MediaType,
];
const CONDITION_PROBLEMS: &[ProblemKind] =
    &[ProblemKind::PreconditionFailed, ProblemKind::IdempotencyMismatch];
const WRITE_PROBLEMS: &[ProblemKind] =
    &[ProblemKind::BadCondition, ProblemKind::OutcomeUnknown, ProblemKind::NoSpace];

/// Adds an operation's error responses to the responses that its handler declares.
pub(super) fn add_to_operation(openapi_operation: &mut OpenApiOperation, route: &Route) {
    let mut by_status: BTreeMap<u16, Vec<ProblemKind>> = BTreeMap::new();
    for kind in kinds(openapi_operation, route) {
        let status = kind.status();
        by_status.entry(status.as_u16()).or_default().push(kind);
    }

    for (status, kinds) in by_status {
        let entry = openapi_operation
            .responses
            .responses
            .entry(status.to_string())
            .or_insert_with(|| RefOr::T(Response::new(status_description(status))));
        let RefOr::T(response) = entry else { continue };
        // A response to HEAD has no body.
        if route.method == Method::HEAD {
            continue;
        }

        let content = problem_content(&kinds, route.operation);
        response.content.insert(PROBLEM_MEDIA_TYPE.to_owned(), RefOr::T(content));
    }
}

/// Returns the problem kinds that an operation can return.
fn kinds(openapi_operation: &OpenApiOperation, route: &Route) -> Vec<ProblemKind> {
    let operation = route.operation;
    let mut kinds = COMMON_PROBLEMS.to_vec();
    if !operation.is_public() {
        kinds.extend([ProblemKind::Unauthorized, ProblemKind::Forbidden, ProblemKind::RateLimited]);
    }
    if operation.needs_origin_check(&route.method) {
        kinds.push(ProblemKind::CrossOrigin);
    }
    if operation.can_be_shed() {
        kinds.extend([ProblemKind::BadQuery, ProblemKind::Unavailable]);
    }
    if route.has_key() {
        kinds.push(ProblemKind::BadKey);
    }
    if openapi_operation.request_body.is_some() {
        kinds.extend(BODY_PROBLEMS);
    }
    if operation.is_write() {
        kinds.extend(WRITE_PROBLEMS);
    }
    if route.takes_idempotency_key() {
        kinds.extend(CONDITION_PROBLEMS);
    }

    kinds.extend(own_problems(operation));
    kinds
}

/// Describes a response body that is a problem document, with an example of each of `kinds`.
fn problem_content(kinds: &[ProblemKind], operation: Operation) -> Content {
    let mut content = Content::new(Some(Ref::from_schema_name("Problem")));
    let access = if operation.is_write() { Access::Write } else { Access::Read };
    for &kind in kinds {
        let name = example_name(kind, access);
        let example = Ref::new(format!("#/components/examples/{name}"));
        content.examples.insert(name, RefOr::Ref(example));
    }
    content
}

/// Returns the generic description of an error status.
fn status_description(status: u16) -> &'static str {
    match status {
        400 => "The request is malformed or invalid. `detail` explains what to change.",
        401 => "A valid token is required.",
        403 => {
            "The token lacks the required permission or does not cover these keys. A server that \
             does not require a token also returns this status for a cross-origin request from a \
             browser."
        }
        404 => "The key, token or file does not exist.",
        408 => "The request did not arrive in time.",
        409 => {
            "The request conflicts with the current state. The patch cannot be applied to the \
             value, the key holds another type, a listing would omit field TTLs, the token or \
             cluster membership change is not possible, or too many backups are in progress."
        }
        412 => {
            "A precondition failed and nothing was changed. For a single-key write, `ETag` \
             contains the current revision."
        }
        413 => "The request exceeds a limit. `detail` names the limit.",
        415 => "The media type or content encoding of the body is not supported.",
        416 => {
            "The range starts after the end of the value. `Content-Range` contains the size of \
             the value."
        }
        421 => "The host in the `Host` header is not allowed.",
        422 => "The idempotency key was already used for a different request.",
        429 => {
            "The token's rate limit was exceeded and the request was not executed. Retry after \
             the delay in `Retry-After`."
        }
        431 => "The request headers are too large.",
        500 => {
            "Stored data could not be read, or an internal error occurred. For a write, `outcome` \
             indicates whether it may have been applied."
        }
        501 => "This deployment or configuration does not support the operation.",
        503 => {
            "The server is overloaded or temporarily unavailable, and the request was not \
             executed. Retry after the delay in `Retry-After`."
        }
        504 => {
            "The write may or may not have been applied. Read the key before retrying, or retry \
             with the same idempotency key."
        }
        507 => "There is not enough disk space, so the request was not executed.",
        _ => "The request failed.",
    }
}

/// Returns a Markdown table of all problem types for the document's introduction.
pub(super) fn table() -> String {
    let mut table = String::from("| Type | Status | Meaning |\n|---|---|---|\n");
    for &kind in ProblemKind::ALL {
        let status = kind.status();
        let slug = kind.slug();
        let title = kind.title();
        // Writing to a `String` cannot fail.
        let _ = writeln!(table, "| `{TYPE_PREFIX}{slug}` | {} | {title} |", status.as_u16());
    }
    table
}
