//! Adds an example of each problem type to the shared components of the OpenAPI document.

use http::StatusCode;
use kvstore_service::RejectionReason;
use serde_json::{Map, Value, json};
use utoipa::openapi::{Components, RefOr, example::Example};

use crate::problem::{ProblemKind, TYPE_PREFIX};

/// The kind of operation that an example is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// Returns the name of a problem's example. Writes have separate 5xx examples because those include
/// `outcome`.
pub(super) fn example_name(kind: ProblemKind, access: Access) -> String {
    let status = kind.status();
    let slug = kind.slug();
    let suffix =
        if access == Access::Write && status.is_server_error() { "-of-a-write" } else { "" };
    format!("{slug}{suffix}")
}

/// Adds the examples to the document's shared components.
pub(super) fn add_components(components: &mut Components) {
    for &kind in ProblemKind::ALL {
        // Only a write can have an unknown outcome.
        if kind != ProblemKind::OutcomeUnknown {
            add_example(components, kind, Access::Read);
        }
        add_example(components, kind, Access::Write);
    }
}

fn add_example(components: &mut Components, kind: ProblemKind, access: Access) {
    let title = kind.title();
    let mut example = Example::new();
    example.summary = title.to_owned();
    example.value = Some(example_document(kind, access));

    components.examples.insert(example_name(kind, access), RefOr::T(example));
}

fn example_document(kind: ProblemKind, access: Access) -> Value {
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
    if access == Access::Write && status.is_server_error() {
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
        ProblemKind::WrongType           => "The key holds another type of value. Read a \
            collection from /kv-store/v1/elements/, and any other value from /kv-store/v1/kv/.",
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
