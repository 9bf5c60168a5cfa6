//! Generates `docs/reference/errors.md` from the problem types and the reason codes. The crate of
//! the `kvstore` binary generates the other reference pages.
#![cfg(test)]

use std::{fs, path::Path};

use super::{ProblemKind, RejectionReason, TYPE_PREFIX, conversions::from_rejection};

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
    let status = kind.status();
    let name = kind.slug();
    let meaning = single_line(kind.documentation());
    format!("| `{name}` | {} | {meaning} |\n", status.as_u16())
}

fn reason_row(reason: RejectionReason) -> String {
    let (meaning, advice) = reason
        .documentation()
        .split_once("\n\n")
        .expect("a reason documents its cause and the advice in two paragraphs");
    let meaning = single_line(meaning);
    let advice = single_line(advice);

    let status = from_rejection(reason.into()).0.kind.status();
    // Whether a write's outcome is unknown depends on where the error is raised, not on the reason
    // itself, so only the reason's doc comment records that 504 is possible.
    let other_status = if meaning.contains("504") { ", 504" } else { "" };
    format!("| `{}` | {}{other_status} | {meaning} | {advice} |\n", reason.code(), status.as_u16())
}

fn single_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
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
