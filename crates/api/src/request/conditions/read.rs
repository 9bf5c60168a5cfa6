//! Evaluates the preconditions of a GET or HEAD request.
//!
//! Revision 5 of an entry has the ETag `"5"` as JSON, and `"5-raw"` as a raw value.

use http::{HeaderMap, HeaderName, HeaderValue, header};
use kvstore_types::Timestamp;

use super::validators::{opaque_tag, parse_date_header, strip_raw_suffix};

/// The result of evaluating a read's preconditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PreconditionOutcome {
    Passed,
    /// The client already has the current version (304).
    NotModified,
    /// A precondition failed (412).
    Failed,
}

/// Evaluates the preconditions of a GET or HEAD in the order given by RFC 9110, 13.2.2. A malformed
/// ETag never matches, and a malformed date is ignored.
pub(crate) fn evaluate_read(
    headers: &HeaderMap,
    etag: impl Fn() -> HeaderValue,
    modified: Option<Timestamp>,
) -> PreconditionOutcome {
    let is_expected_version = if headers.contains_key(header::IF_MATCH) {
        list_matches(headers, &header::IF_MATCH, &etag(), Comparison::Revision)
    } else {
        is_unmodified(headers, &header::IF_UNMODIFIED_SINCE, modified).unwrap_or(true)
    };
    if !is_expected_version {
        return PreconditionOutcome::Failed;
    }

    let is_cached = if headers.contains_key(header::IF_NONE_MATCH) {
        list_matches(headers, &header::IF_NONE_MATCH, &etag(), Comparison::RevisionAndFormat)
    } else {
        is_unmodified(headers, &header::IF_MODIFIED_SINCE, modified).unwrap_or(false)
    };
    if is_cached { PreconditionOutcome::NotModified } else { PreconditionOutcome::Passed }
}

/// What two ETags must have in common to match.
#[derive(Clone, Copy)]
enum Comparison {
    /// `If-Match` asks about the revision, so the ETag of either format matches.
    Revision,
    /// A cached copy is valid only for its own format.
    RevisionAndFormat,
}

impl Comparison {
    fn relevant_part(self, etag: &str) -> &str {
        match self {
            Self::Revision => strip_raw_suffix(opaque_tag(etag)),
            Self::RevisionAndFormat => opaque_tag(etag),
        }
    }
}

/// Returns whether the header `name` contains `*` or the current ETag.
fn list_matches(
    headers: &HeaderMap,
    name: &HeaderName,
    etag: &HeaderValue,
    comparison: Comparison,
) -> bool {
    let current = comparison.relevant_part(etag.to_str().unwrap_or_default());
    let lists = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    lists
        .flat_map(|list| list.split(','))
        .map(str::trim)
        .any(|tag| tag == "*" || comparison.relevant_part(tag) == current)
}

/// Returns whether `modified` is no later than the date in the header `name`, or `None` if either
/// date is unavailable.
fn is_unmodified(
    headers: &HeaderMap,
    name: &HeaderName,
    modified: Option<Timestamp>,
) -> Option<bool> {
    let modified = modified?;
    let date = parse_date_header(headers, name)?;
    Some(modified.whole_seconds() <= date.whole_seconds())
}
