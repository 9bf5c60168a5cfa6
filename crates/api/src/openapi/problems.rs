//! Errors in the OpenAPI document: which problems each operation can answer with, one example of every kind, and the table of all
//! kinds. Types, titles and statuses are those of `problem.rs`.

use std::{collections::BTreeMap, fmt::Write};

use http::{Method, StatusCode};
use kvstore_service::Reason;
use serde_json::{Value, json};
use utoipa::openapi::{
    Components, Content, Ref, RefOr, Response, example::Example,
    path::Operation as OpenApiOperation,
};

use crate::{
    operation::Route,
    problem::{Kind, TYPE_PREFIX},
};

pub(super) const PROBLEM_MEDIA_TYPE: &str = "application/problem+json";

/// Problems of every operation: what comes before any view has a say.
const COMMON_PROBLEMS: &[Kind] = &[
    Kind::BadRequest,
    Kind::HeaderTimeout,
    Kind::WrongHost,
    Kind::HeadersTooLarge,
    Kind::Internal,
    Kind::Overloaded,
];
const BODY_PROBLEMS: &[Kind] =
    &[Kind::BadJson, Kind::BadBody, Kind::BodyTimeout, Kind::TooLarge, Kind::MediaType];
const WRITE_PROBLEMS: &[Kind] = &[
    Kind::BadCondition,
    Kind::PreconditionFailed,
    Kind::IdempotencyMismatch,
    Kind::OutcomeUnknown,
    Kind::NoSpace,
];

/// The kinds that an operation can answer with.
fn kinds(documented: &OpenApiOperation, route: &Route) -> Vec<Kind> {
    let operation = route.operation;
    let groups: [(bool, &[Kind]); 8] = [
        (true, COMMON_PROBLEMS),
        (!operation.is_public(), &[Kind::Unauthorized, Kind::Forbidden, Kind::RateLimited]),
        (operation.needs_origin_check(&route.method), &[Kind::CrossOrigin]),
        (operation.can_be_shed(), &[Kind::BadQuery, Kind::Unavailable]),
        (route.has_key(), &[Kind::BadKey]),
        (documented.request_body.is_some(), BODY_PROBLEMS),
        (operation.is_write(), WRITE_PROBLEMS),
        (true, operation.own_problems()),
    ];
    groups
        .into_iter()
        .filter(|(applies, _)| *applies)
        .flat_map(|(_, kinds)| kinds)
        .copied()
        .collect()
}

/// Adds the problems of an operation to what its view says of its answers.
pub(super) fn add_to_operation(documented: &mut OpenApiOperation, route: &Route) {
    let mut by_status: BTreeMap<u16, Vec<Kind>> = BTreeMap::new();
    for kind in kinds(documented, route) {
        by_status.entry(kind.row().0.as_u16()).or_default().push(kind);
    }
    for (status, kinds) in by_status {
        let entry = documented
            .responses
            .responses
            .entry(status.to_string())
            .or_insert_with(|| RefOr::T(Response::new(status_description(status))));
        let RefOr::T(response) = entry else { continue };
        if route.method == Method::HEAD {
            continue;
        }
        let mut content = Content::new(Some(Ref::from_schema_name("Problem")));
        for kind in kinds {
            let name = example_name(kind, route.operation.is_write());
            content.examples.insert(
                name.clone(),
                RefOr::Ref(Ref::new(format!("#/components/examples/{name}"))),
            );
        }
        response.content.insert(PROBLEM_MEDIA_TYPE.to_owned(), RefOr::T(content));
    }
}

/// What a status means, whatever the operation.
fn status_description(status: u16) -> &'static str {
    match status {
        400 => {
            "The request can't be understood, or it asks for what is not allowed; `detail` says what to change"
        }
        401 => "A valid token is needed",
        403 => {
            "The token does not have the right, or not for these keys; or a page of another origin sent the request, and no token is set"
        }
        404 => "There is no such key, no such token, or no such file",
        408 => "The request did not arrive in time",
        409 => {
            "The patch does not fit the value; the tokens can't be changed so; too many backups are under way; or the cluster's nodes can't be changed so"
        }
        412 => {
            "A condition did not hold: nothing is changed. `ETag` names the current revision where one key is written"
        }
        413 => "Over a limit, which is named",
        415 => "The body has a media type or a coding that is not taken",
        416 => "The range lies behind the end of the value, whose length `Content-Range` tells",
        421 => "The request is for another host",
        422 => "The idempotency key was used for another request",
        429 => {
            "The token allows fewer requests a second: nothing was done. `Retry-After` says when to come back"
        }
        431 => "The head is too large",
        500 => {
            "Stored data could not be read, or the server failed; a write says in `outcome` what became of it"
        }
        501 => "This store can't do that",
        503 => {
            "Overloaded, or the store can't serve now: nothing was done. `Retry-After` says when to come back"
        }
        504 => {
            "The outcome of the write is unknown: read before repeating it, or repeat it under its idempotency key"
        }
        507 => "Too little disk space: nothing was done",
        _ => "A problem",
    }
}

/// A write that fails with a 5xx also says what became of it.
fn example_name(kind: Kind, is_write: bool) -> String {
    let suffix = if is_write && kind.row().0.is_server_error() { "-of-a-write" } else { "" };
    format!("{}{suffix}", kind.row().1)
}

/// Adds the examples to the parts that the document shares.
pub(super) fn add_components(components: &mut Components) {
    for &kind in Kind::ALL {
        for is_write in [false, true] {
            let only_writes = kind == Kind::OutcomeUnknown;
            if is_write || !only_writes {
                let mut example = Example::new();
                example.summary = kind.row().2.to_owned();
                example.value = Some(document(kind, is_write));
                components.examples.insert(example_name(kind, is_write), RefOr::T(example));
            }
        }
    }
}

fn document(kind: Kind, is_write: bool) -> Value {
    let (status, slug, title) = kind.row();
    let mut document = json!({
        "type": format!("{TYPE_PREFIX}{slug}"), "title": title, "status": status.as_u16(), "detail": example_detail(kind),
    });
    let Some(fields) = document.as_object_mut() else { return document };
    if let Some(errors) = example_errors(kind) {
        fields.insert("errors".to_owned(), errors);
    }
    let reasons = [
        (Kind::RateLimited, Reason::RateLimited),
        (Kind::Overloaded, Reason::TooManyRequests),
        (Kind::Unavailable, Reason::ShuttingDown),
        (Kind::OutcomeUnknown, Reason::WriteStalled),
        (Kind::NoSpace, Reason::DiskFull),
    ];
    fields.extend(
        reasons
            .iter()
            .filter(|(reason_kind, _)| *reason_kind == kind)
            .map(|(_, reason)| ("reason".to_owned(), reason.code().into())),
    );
    if is_write && status.is_server_error() {
        let outcome = if status == StatusCode::GATEWAY_TIMEOUT { "unknown" } else { "not_applied" };
        fields.insert("outcome".to_owned(), outcome.into());
    }
    fields.insert("request_id".to_owned(), "5f6c3ad20e9b7184-42".into());
    document
}

#[rustfmt::skip]
const fn example_detail(kind: Kind) -> &'static str {
    match kind {
        Kind::BadRequest          => "The body broke off or is not framed as HTTP asks.",
        Kind::BadKey              => "The key has 300 characters; the limit is 255.",
        Kind::BadQuery            => "consistency is linearizable or stale.",
        Kind::BadJson             => "The body is not valid JSON: expected `,` or `}` at line 1 column 17.",
        Kind::BadBody            => "The body has 2 faults; see errors.",
        Kind::BadCondition        => "If-Match takes * or one ETag as this server gives it, like \"42\".",
        Kind::Unauthorized        => "Send a token as \"Authorization: Bearer <token>\".",
        Kind::Forbidden           => "The right write is missing for \"user:1\"; the token may write only keys that begin with \"todo:\".",
        Kind::CrossOrigin         => "A page of another origin sent this request; allow the origin with KVSTORE_CORS_ORIGINS, or set KVSTORE_TOKEN.",
        Kind::UnknownPath         => "There is nothing at this path; keys are at /kv-store/v1/kv/<key>/.",
        Kind::KeyNotFound         => "The key does not exist, or it has expired.",
        Kind::MethodNotAllowed    => "This path takes GET, PUT, PATCH, HEAD, DELETE.",
        Kind::BodyTimeout         => "No further part of the body arrived in time.",
        Kind::HeaderTimeout         => "Send the whole head of the request at once.",
        Kind::TooManyBackups      => "As many backups as can be are under way already; wait for the end of one, or end its client, and try again.",
        Kind::TokenConflict         => "There is a token with this name; revoke it first, or choose another.",
        Kind::TokenNotFound       => "There is no token with this name.",
        Kind::RateLimited         => "The token allows fewer requests a second; try again later.",
        Kind::PatchConflict               => "The patch does not fit: the value is not a whole number of 64 bits.",
        Kind::MembershipConflict        => "The nodes of the cluster can't be changed so: http://n4:8000 has data of a cluster; give it an empty data directory.",
        Kind::ChangesPurged       => "The changes after this cursor are not kept any more, or it is another store's; leave the cursor out, list the keys, and read on from there.",
        Kind::PreconditionFailed  => "The condition did not hold: the key has revision 42.",
        Kind::TooLarge            => "The body has 67108865 bytes; the limit is 67108864 (max_body_bytes).",
        Kind::MediaType           => "This operation takes JSON; send Content-Type: application/json.",
        Kind::RangeNotSatisfiable          => "The value has 5 bytes; ask for a range that begins before its end.",
        Kind::WrongHost           => "The Host header names a host that this server does not answer for; allow it with KVSTORE_ALLOWED_HOSTS.",
        Kind::IdempotencyMismatch => "This idempotency key was used before with another payload; send a new key with a new request.",
        Kind::HeadersTooLarge        => "The request has 70 header fields; the limit is 64.",
        Kind::Internal            => "Reading stored data failed; see the server's log.",
        Kind::NotSupported        => "This store keeps its data in memory alone, so there are no files to copy.",
        Kind::Overloaded          => "Too many requests are under way; try again later.",
        Kind::Unavailable         => "The server is shutting down.",
        Kind::OutcomeUnknown      => "A write to the disk has stalled. The write may have been applied or not; read the key before repeating it, or repeat it under its idempotency key.",
        Kind::NoSpace             => "There is no room for the write: free disk space is below 268435456 bytes; delete keys or make room on the disk. Deletes are still taken.",
    }
}

fn example_errors(kind: Kind) -> Option<Value> {
    (kind == Kind::BadBody).then(|| {
        json!([
            { "pointer": "/items/3/ttl", "detail": "it must be a whole number of seconds from 1 to 315360000" },
            { "pointer": "/items/4/value", "detail": "the member is missing" },
        ])
    })
}

/// All kinds as a table, for the document's description.
pub(super) fn table() -> String {
    let mut table = String::from("| Type | Status | Meaning |\n|---|---|---|\n");
    for &kind in Kind::ALL {
        let (status, slug, title) = kind.row();
        // Writing to a String can't fail.
        let _ = writeln!(table, "| `{TYPE_PREFIX}{slug}` | {} | {title} |", status.as_u16());
    }
    table
}
