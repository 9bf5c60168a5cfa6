//! Adds errors to the OpenAPI document: the problems that each operation can return, an example of
//! each problem type, and a table of all types. The types, titles and statuses come from
//! `problem.rs`.

use std::{collections::BTreeMap, fmt::Write};

use http::{Method, StatusCode};
use kvstore_service::RejectionReason;
use serde_json::{Map, Value, json};
use utoipa::openapi::{
    Components, Content, Ref, RefOr, Response, example::Example,
    path::Operation as OpenApiOperation,
};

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

/// Returns the problem kinds that an operation can return.
fn kinds(openapi_operation: &OpenApiOperation, route: &Route) -> Vec<ProblemKind> {
    let operation = route.operation;
    let groups: [(bool, &[ProblemKind]); 9] = [
        (true, COMMON_PROBLEMS),
        (
            !operation.is_public(),
            &[ProblemKind::Unauthorized, ProblemKind::Forbidden, ProblemKind::RateLimited],
        ),
        (operation.needs_origin_check(&route.method), &[ProblemKind::CrossOrigin]),
        (operation.can_be_shed(), &[ProblemKind::BadQuery, ProblemKind::Unavailable]),
        (route.has_key(), &[ProblemKind::BadKey]),
        (openapi_operation.request_body.is_some(), BODY_PROBLEMS),
        (operation.is_write(), WRITE_PROBLEMS),
        (route.takes_idempotency_key(), CONDITION_PROBLEMS),
        (true, own_problems(operation)),
    ];

    groups
        .into_iter()
        .filter(|(applies, _)| *applies)
        .flat_map(|(_, kinds)| kinds)
        .copied()
        .collect()
}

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

/// Describes a response body that is a problem document, with an example of each of `kinds`.
fn problem_content(kinds: &[ProblemKind], operation: Operation) -> Content {
    let mut content = Content::new(Some(Ref::from_schema_name("Problem")));
    for &kind in kinds {
        let name = example_name(kind, operation.is_write());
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

/// Returns the name of a problem's example. Writes have separate 5xx examples because those include
/// `outcome`.
fn example_name(kind: ProblemKind, is_write: bool) -> String {
    let status = kind.status();
    let slug = kind.slug();
    let suffix = if is_write && status.is_server_error() { "-of-a-write" } else { "" };
    format!("{slug}{suffix}")
}

/// Adds the examples to the document's shared components.
pub(super) fn add_components(components: &mut Components) {
    for &kind in ProblemKind::ALL {
        // Only a write can have an unknown outcome.
        if kind != ProblemKind::OutcomeUnknown {
            add_read_example(components, kind);
        }
        add_write_example(components, kind);
    }
}

fn add_read_example(components: &mut Components, kind: ProblemKind) {
    let is_write = false;
    add_example(components, kind, is_write);
}

fn add_write_example(components: &mut Components, kind: ProblemKind) {
    let is_write = true;
    add_example(components, kind, is_write);
}

fn add_example(components: &mut Components, kind: ProblemKind, is_write: bool) {
    let title = kind.title();
    let mut example = Example::new();
    example.summary = title.to_owned();
    example.value = Some(example_document(kind, is_write));

    components.examples.insert(example_name(kind, is_write), RefOr::T(example));
}

fn example_document(kind: ProblemKind, is_write: bool) -> Value {
    let status = kind.status();
    let slug = kind.slug();
    let title = kind.title();
    let mut fields = Map::new();
    fields.insert("type".to_owned(), format!("{TYPE_PREFIX}{slug}").into());
    fields.insert("title".to_owned(), title.into());
    fields.insert("status".to_owned(), status.as_u16().into());
    fields.insert("detail".to_owned(), example_detail(kind).into());

    if let Some(errors) = example_errors(kind) {
        fields.insert("errors".to_owned(), errors);
    }
    if let Some(reason) = example_reason(kind) {
        fields.insert("reason".to_owned(), reason.code().into());
    }
    if is_write && status.is_server_error() {
        let outcome = if status == StatusCode::GATEWAY_TIMEOUT { "unknown" } else { "not_applied" };
        fields.insert("outcome".to_owned(), outcome.into());
    }

    fields.insert("request_id".to_owned(), "5f6c3ad20e9b7184-42".into());
    Value::Object(fields)
}

const fn example_reason(kind: ProblemKind) -> Option<RejectionReason> {
    match kind {
        ProblemKind::RateLimited => Some(RejectionReason::RateLimited),
        ProblemKind::Overloaded => Some(RejectionReason::TooManyRequests),
        ProblemKind::Unavailable => Some(RejectionReason::ShuttingDown),
        ProblemKind::OutcomeUnknown => Some(RejectionReason::WriteStalled),
        ProblemKind::NoSpace => Some(RejectionReason::DiskFull),
        _ => None,
    }
}

#[rustfmt::skip]
const fn example_detail(kind: ProblemKind) -> &'static str {
    match kind {
        ProblemKind::BadRequest          => "The request body was interrupted or has invalid HTTP \
            framing.",
        ProblemKind::BadKey              => "The key has 300 characters; the limit is 255.",
        ProblemKind::BadQuery            => "consistency must be linearizable or stale.",
        ProblemKind::BadJson             => "The body is not valid JSON: expected `,` or `}` at \
            line 1 column 17.",
        ProblemKind::BadBody            => "The body has 2 validation errors. See errors.",
        ProblemKind::BadCondition        => "If-Match must be * or a single ETag returned by this \
            server, such as \"42\".",
        ProblemKind::CommandFailed       => "ERR value is not an integer or out of range",
        ProblemKind::Unauthorized        => "Send a token as \"Authorization: Bearer <token>\".",
        ProblemKind::Forbidden           => "The token lacks the write permission for \"user:1\"; \
            it may only write keys that start with \"todo:\".",
        ProblemKind::CrossOrigin         => "This request came from a page of another origin. \
            Allow the origin with KVSTORE_CORS_ORIGINS, or set KVSTORE_TOKEN.",
        ProblemKind::UnknownPath         => "This path does not exist. Keys are at \
            /kv-store/v1/kv/<key>/.",
        ProblemKind::KeyNotFound         => "The key does not exist, or it has expired.",
        ProblemKind::MethodNotAllowed    => "This path allows only GET, PUT, PATCH, HEAD, DELETE.",
        ProblemKind::BodyTimeout         => "The request body did not arrive in time.",
        ProblemKind::HeaderTimeout         => "The request headers did not arrive in time. Send \
            all headers without pausing.",
        ProblemKind::TooManyBackups      => "The maximum number of backups is already in \
            progress. Wait for one to finish or stop its client, and then retry.",
        ProblemKind::TokenConflict         => "A token with this name already exists. Revoke it \
            first, or choose a different name.",
        ProblemKind::TokenNotFound       => "There is no token with this name.",
        ProblemKind::RateLimited         => "The token's rate limit was exceeded; try again later.",
        ProblemKind::PatchConflict               => "The patch cannot be applied: the value is \
            not a 64-bit integer.",
        ProblemKind::WrongType           => "The key holds a string or a JSON document instead of \
            a collection. Read it from /kv-store/v1/kv/<key>/.",
        ProblemKind::FieldTtlsOmitted    => "The hash \"session\" has field TTLs, which this \
            export would lose. Retrying will not help, so export with a newer version of kvstore.",
        ProblemKind::MembershipConflict        => "The cluster membership cannot be changed: \
            http://n4:8000 already contains cluster data; start it with an empty data directory.",
        ProblemKind::ChangesPurged       => "The changes after this cursor are no longer \
            retained, or the cursor belongs to a different store. Request a new cursor by \
            omitting it, list the keys, and then continue from the new cursor.",
        ProblemKind::PreconditionFailed  => "The precondition failed: the key has revision 42.",
        ProblemKind::TooLarge            => "The body has 67108865 bytes; the limit is 67108864 \
            (max_body_bytes).",
        ProblemKind::MediaType           => "This operation requires JSON. Send Content-Type: \
            application/json.",
        ProblemKind::RangeNotSatisfiable          => "The value has 5 bytes. Request a range that \
            starts before its end.",
        ProblemKind::WrongHost           => "The host in the Host header is not allowed. To allow \
            it, add it to KVSTORE_ALLOWED_HOSTS.",
        ProblemKind::IdempotencyMismatch => "This idempotency key was already used with a \
            different payload. Use a new key for each new request.",
        ProblemKind::HeadersTooLarge        => "The request has 70 header fields; the limit is 64.",
        ProblemKind::Internal            => "Stored data could not be read. See the server log.",
        ProblemKind::NotSupported        => "This operation is not supported: the data is stored \
            in PostgreSQL; back it up with PostgreSQL's own tools (pg_dump, pg_basebackup).",
        ProblemKind::Overloaded          => "Too many requests are in flight; try again later.",
        ProblemKind::Unavailable         => "The server is shutting down.",
        ProblemKind::OutcomeUnknown      => "A disk write has stalled. The write may or may not \
            have been applied; read the key before retrying, or retry with the same idempotency \
            key.",
        ProblemKind::NoSpace             => "There is not enough disk space for the write: free \
            disk space is below 268435456 bytes; delete keys or free up disk space. Deletes are \
            still accepted.",
    }
}

fn example_errors(kind: ProblemKind) -> Option<Value> {
    (kind == ProblemKind::BadBody).then(|| {
        json!([
            { "pointer": "/items/3/ttl", "detail": "ttl must be an integer number of seconds from \
                1 to 315360000" },
            { "pointer": "/items/4/value", "detail": "the field is missing" },
        ])
    })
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
