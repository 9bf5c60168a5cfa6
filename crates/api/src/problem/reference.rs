//! Generates `docs/reference/errors.md` from the problem types and the reason codes. The crate of
//! the `kvstore` binary generates the other reference pages.
#![cfg(test)]

use std::{fs, path::Path};

use super::{ProblemKind, RejectionReason, TYPE_PREFIX, from_rejection};

const HEADER: &str = "<!-- Generated from the source code. Do not edit this page. Run `make \
    reference` to update it. -->";

const REASON_CODES: &str = "Errors with status 429, 503, 504 or 507 include a `reason` field with \
    one of the codes below. After 429, 503 or 507, the write was not applied. After 504, [its \
    outcome is unknown](../concepts.md#write-outcomes).\n\n\
    The node that responds to the client counts each of these errors in \
    `kvstore_refusals_total`, with the code as the `reason` label. It also logs a warning that \
    contains the code. To avoid flooding the log, it writes at most one warning per code every 10 \
    seconds. If a disk or database error was the cause, you can find that error in the log by the \
    response's `request_id`.\n\n\
    In a cluster, if the leader rejects a request that a follower forwarded, the follower returns \
    the leader's reason code and names the leader in `detail`.";

pub(super) fn page() -> String {
    let types: String = ProblemKind::ALL.iter().map(|kind| type_row(*kind)).collect();
    let reasons: String = RejectionReason::ALL.iter().map(|reason| reason_row(*reason)).collect();
    format!(
        "{HEADER}\n\n\
         # Errors\n\n\
         The REST API reports errors as `application/problem+json` documents (RFC 9457).\n\n\
         ## Problem types\n\n\
         The `type` field is `{TYPE_PREFIX}` followed by one of these names. The `title` \
         field is the same for every error of a type, and the `detail` field explains the \
         specific error.\n\n\
         | Type | Status | Meaning |\n\
         |---|---|---|\n\
         {types}\n\
         ## Reason codes\n\n\
         {REASON_CODES}\n\n\
         | Reason | Status | Meaning | What to do |\n\
         |---|---|---|---|\n\
         {reasons}"
    )
}

fn type_row(kind: ProblemKind) -> String {
    let (status, name, _) = kind.definition();
    format!("| `{name}` | {} | {} |\n", status.as_u16(), type_meaning(kind))
}

/// Explains a problem type in one sentence. Titles cannot be reworded for this purpose, because
/// they are part of the API.
const fn type_meaning(kind: ProblemKind) -> &'static str {
    match kind {
        ProblemKind::BadRequest => {
            "The request is malformed, for example because a header is missing, repeated or \
             invalid."
        }
        ProblemKind::BadKey => {
            "The key in the request is not a valid key, or its percent-encoding is wrong."
        }
        ProblemKind::BadQuery => {
            "A query parameter has an invalid value or is not accepted by this operation."
        }
        ProblemKind::BadJson => "The request body could not be parsed as JSON.",
        ProblemKind::BadBody => {
            "The request body failed validation, for example because a field is missing or has \
             the wrong type."
        }
        ProblemKind::CommandFailed => {
            "A Redis command that was sent over HTTP failed. `detail` contains the Redis error."
        }
        ProblemKind::BadCondition => {
            "A precondition header, such as `If-Match`, is malformed or is not supported by this \
             operation."
        }
        ProblemKind::Unauthorized => {
            "The request has no token, or its token or signed URL is invalid, expired or \
             revoked."
        }
        ProblemKind::Forbidden => "The token does not have permission for this operation or key.",
        ProblemKind::CrossOrigin => {
            "A browser sent the request from a web page whose origin is not listed in \
             `KVSTORE_CORS_ORIGINS`."
        }
        ProblemKind::UnknownPath => "The URL path does not match any API endpoint.",
        ProblemKind::KeyNotFound => "The key was never written, was deleted, or has expired.",
        ProblemKind::TokenNotFound => "The token that the request tries to manage does not exist.",
        ProblemKind::MethodNotAllowed => {
            "The endpoint exists but does not support this HTTP method."
        }
        ProblemKind::BodyTimeout => {
            "The client sent the request body too slowly or stopped sending it."
        }
        ProblemKind::HeaderTimeout => {
            "The client started a request but did not finish sending its headers before the \
             timeout."
        }
        ProblemKind::TooManyBackups => {
            "The server is already running its maximum number of concurrent backups."
        }
        ProblemKind::TokenConflict => {
            "The token could not be created or revoked, for example because its name is already \
             in use or the token limit has been reached."
        }
        ProblemKind::PatchConflict => "The patch cannot be applied to the key's current value.",
        ProblemKind::WrongType => {
            "The key does not hold a collection, or it holds a different type of collection than \
             the request names."
        }
        ProblemKind::MembershipConflict => {
            "The cluster cannot make the requested change to its members in its current state."
        }
        ProblemKind::ChangesPurged => {
            "The changes after the change feed cursor are no longer retained, or the cursor \
             belongs to a different store."
        }
        ProblemKind::PreconditionFailed => {
            "The key's current state does not satisfy a precondition of the request, such as \
             `If-Match`."
        }
        ProblemKind::TooLarge => {
            "The request body, a value, or the total size of the requested values exceeds a size \
             limit."
        }
        ProblemKind::MediaType => {
            "The operation does not support the request's `Content-Type` or `Content-Encoding`."
        }
        ProblemKind::RangeNotSatisfiable => {
            "The `Range` header asks only for bytes that the value does not have."
        }
        ProblemKind::WrongHost => {
            "The `Host` header names a host that `KVSTORE_ALLOWED_HOSTS` does not allow."
        }
        ProblemKind::IdempotencyMismatch => {
            "An earlier request used the same `Idempotency-Key` with a different payload."
        }
        ProblemKind::RateLimited => {
            "The client sent more requests per second than its token allows."
        }
        ProblemKind::HeadersTooLarge => {
            "The request has more than 64 headers, or its request line and headers exceed 32 \
             KiB. The response may have no body."
        }
        ProblemKind::Internal => {
            "The server hit a bug or could not read its data, and logged the cause with the \
             `request_id`."
        }
        ProblemKind::NotSupported => {
            "The operation is not available in this deployment, such as a backup on \
             PostgreSQL."
        }
        ProblemKind::Overloaded => {
            "The server rejected the request because it is at a capacity limit, which the \
             [reason code](#reason-codes) identifies."
        }
        ProblemKind::Unavailable => {
            "The node cannot serve the request in its current state, which the [reason \
             code](#reason-codes) identifies."
        }
        ProblemKind::OutcomeUnknown => {
            "The server could not confirm the write, so it [may or may not have been \
             applied](../concepts.md#write-outcomes)."
        }
        ProblemKind::NoSpace => {
            "The write was rejected because disk space, inodes or a disk quota ran out."
        }
    }
}

fn reason_row(reason: RejectionReason) -> String {
    let paragraphs = reason
        .documentation()
        .split_once("\n\n")
        .expect("a reason documents its cause and the advice in two paragraphs");
    let [meaning, advice] = <[&str; 2]>::from(paragraphs)
        .map(|text| text.split_whitespace().collect::<Vec<_>>().join(" "));
    let (status, _) = from_rejection(reason.into()).document("-", true);
    // Whether a write's outcome is unknown depends on where the error is raised, not on the reason
    // itself, so only the reason's doc comment records that 504 is possible.
    let other_status = if meaning.contains("504") { ", 504" } else { "" };
    format!("| `{}` | {}{other_status} | {meaning} | {advice} |\n", reason.code(), status.as_u16())
}

#[test]
fn errors_page_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/errors.md");
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        fs::write(&path, page()).unwrap();
    }
    assert!(
        fs::read_to_string(&path).unwrap() == page(),
        "docs/reference/errors.md is out of date. Run `make reference`."
    );
}
