//! Parses and evaluates the preconditions of reads, writes and batch items: `If-Match`,
//! `If-None-Match`, and the date conditions (RFC 9110, 13).
//!
//! An entry's ETag is its revision. Revision 5 has the ETag `"5"` as JSON, and `"5-raw"` as a raw
//! value.
//!
//! A compressing proxy may change the ETag `"5"` to `W/"5"` or `"5-gzip"`. This server never
//! applies a content coding, so it treats both as revision 5.

use http::{HeaderMap, HeaderName, HeaderValue, header};
use kvstore_types::{Condition, Revision, Timestamp};

use crate::{
    problem::{ApiProblem, ProblemKind},
    serializers::time::parse_http_date,
};

/// The suffixes that Apache, lighttpd, Caddy and Jetty append to an ETag, after one or two hyphens.
const CODINGS: [&str; 4] = ["gzip", "br", "zstd", "deflate"];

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
        // `If-Match` asks about the revision, so the ETag of either format matches.
        list_matches(headers, &header::IF_MATCH, &etag(), strip_raw_suffix)
    } else {
        is_unmodified(headers, &header::IF_UNMODIFIED_SINCE, modified).unwrap_or(true)
    };
    if !is_expected_version {
        return PreconditionOutcome::Failed;
    }

    let is_cached = if headers.contains_key(header::IF_NONE_MATCH) {
        // A cached copy is valid only for its own format, so the `-raw` suffix must match too.
        list_matches(headers, &header::IF_NONE_MATCH, &etag(), |tag| tag)
    } else {
        is_unmodified(headers, &header::IF_MODIFIED_SINCE, modified).unwrap_or(false)
    };
    if is_cached { PreconditionOutcome::NotModified } else { PreconditionOutcome::Passed }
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

/// Returns whether the header `name` contains `*` or the current ETag.
fn list_matches(
    headers: &HeaderMap,
    name: &HeaderName,
    etag: &HeaderValue,
    normalize: fn(&str) -> &str,
) -> bool {
    let current = normalize(opaque_tag(etag.to_str().unwrap_or_default()));
    let lists = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    lists
        .flat_map(|list| list.split(','))
        .map(str::trim)
        .any(|tag| tag == "*" || normalize(opaque_tag(tag)) == current)
}

/// Parses a date header. Returns `None` if it is missing, repeated, or malformed.
fn parse_date_header(headers: &HeaderMap, name: &HeaderName) -> Option<Timestamp> {
    let mut values = headers.get_all(name).into_iter();
    let first = values.next()?;
    if values.next().is_some() { None } else { parse_http_date(first.to_str().ok()?.trim()) }
}

/// Parses the condition of a PUT, PATCH or DELETE.
///
/// # Errors
/// Fails if both ETag conditions are present, a condition is not supported, or an `If-` header is
/// unknown, because a condition must never be silently ignored.
pub(crate) fn parse_write_condition(headers: &HeaderMap) -> Result<Option<Condition>, ApiProblem> {
    reject_unknown(headers, |name| {
        matches!(
            name,
            "if-match" | "if-none-match" | "if-modified-since" | "if-unmodified-since" | "if-range"
        )
    })?;

    let match_tag = single_value(headers, &header::IF_MATCH)?;
    let none_match_tag = single_value(headers, &header::IF_NONE_MATCH)?;
    match (match_tag, none_match_tag) {
        // `If-Unmodified-Since` applies only if there is no ETag condition. `If-Match` overrides it
        // (RFC 9110, 13.1.4). `If-None-Match: *` makes it redundant, because the key must then be
        // missing, and a missing key counts as unmodified.
        (None, None) => unmodified_since(headers),
        (Some(_), Some(_)) => Err(bad_condition(
            "If-Match and If-None-Match cannot be combined. Send only one condition with a write.",
        )),
        (Some(tag), None) => if_match(tag).map(Some).map_err(bad_condition),
        (None, Some(tag)) => if_none_match(tag).map(Some).map_err(bad_condition),
    }
}

/// Parses `If-Unmodified-Since`, for clients that use dates for optimistic locking.
fn unmodified_since(headers: &HeaderMap) -> Result<Option<Condition>, ApiProblem> {
    if !headers.contains_key(header::IF_UNMODIFIED_SINCE) {
        return Ok(None);
    }

    let date = parse_date_header(headers, &header::IF_UNMODIFIED_SINCE);
    let detail = "If-Unmodified-Since must be a single date, such as Sun, 22 Nov 2026 21:00:00 \
        GMT. For an exact comparison, use If-Match with an ETag.";
    date.map(|date| Some(Condition::UnmodifiedSince(date))).ok_or_else(|| bad_condition(detail))
}

/// Checks that a batch request has no conditional headers, because its conditions belong in its
/// items.
///
/// # Errors
/// Fails if the request has any `If-` header.
pub(crate) fn reject_on_batch(headers: &HeaderMap) -> Result<(), ApiProblem> {
    reject_unknown(headers, |_| false)
}

fn reject_unknown(headers: &HeaderMap, known: impl Fn(&str) -> bool) -> Result<(), ApiProblem> {
    let unknown = headers
        .keys()
        .map(http::HeaderName::as_str)
        .find(|name| name.starts_with("if-") && !known(name));

    match unknown {
        None => Ok(()),
        Some(name) => Err(ApiProblem::new(
            ProblemKind::BadCondition,
            format!(
                "The header {name} is not supported here. Use If-Match or If-None-Match with PUT, \
                 PATCH and DELETE, and if_match or if_none_match in batch items."
            ),
        )),
    }
}

/// Returns the value of a header that may appear at most once.
fn single_value<'a>(
    headers: &'a HeaderMap,
    name: &http::HeaderName,
) -> Result<Option<&'a str>, ApiProblem> {
    let mut values = headers.get_all(name).into_iter();
    let Some(first) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(bad_condition(
            "A conditional header is repeated. Send only one condition with a write.",
        ));
    }

    let text = first.to_str().map_err(|_| {
        bad_condition("A conditional header contains characters that are not valid in an ETag.")
    })?;
    Ok(Some(text.trim()))
}

/// Parses `If-Match` from a header or a batch item. It must be `*` or one of this server's JSON or
/// raw ETags, with or without quotes.
pub(crate) fn if_match(text: &str) -> Result<Condition, &'static str> {
    if text == "*" {
        return Ok(Condition::Present);
    }
    revision(opaque_tag(text))
        .map(Condition::Revision)
        .ok_or("If-Match must be * or a single ETag returned by this server, such as \"42\".")
}

/// Parses `If-None-Match` for a write, which supports only `*`.
pub(crate) fn if_none_match(text: &str) -> Result<Condition, &'static str> {
    if text == "*" { Ok(Condition::Absent) } else { Err("If-None-Match must be * for a write.") }
}

fn revision(tag: &str) -> Option<Revision> {
    let digits = strip_raw_suffix(tag);
    // `parse` would also accept a plus sign or leading zeros.
    let has_only_digits = digits.bytes().all(|byte| byte.is_ascii_digit());
    let has_leading_zero = digits.len() > 1 && digits.starts_with('0');
    if !has_only_digits || has_leading_zero {
        return None;
    }

    digits.parse().ok().map(Revision)
}

/// Removes the quotes from an ETag, along with any `W/` prefix or coding suffix that a proxy added.
/// An unquoted ETag is returned unchanged.
fn opaque_tag(tag: &str) -> &str {
    let strong = tag.strip_prefix("W/").unwrap_or(tag);
    let Some(unquoted) = strong.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else {
        return tag;
    };

    let without_coding =
        CODINGS.iter().find_map(|coding| unquoted.strip_suffix(*coding)?.strip_suffix('-'));
    match without_coding {
        // The coding may follow two hyphens, as in `5--gzip`.
        Some(tag) => tag.strip_suffix('-').unwrap_or(tag),
        None => unquoted,
    }
}

/// Removes the `-raw` suffix, because the JSON and raw formats of an entry have the same revision.
fn strip_raw_suffix(tag: &str) -> &str {
    tag.strip_suffix("-raw").unwrap_or(tag)
}

fn bad_condition(detail: &'static str) -> ApiProblem {
    ApiProblem::new(ProblemKind::BadCondition, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn if_match_accepts_only_etags_from_this_server() {
        assert_eq!(if_match("\"42\""), Ok(Condition::Revision(Revision(42))));
        assert_eq!(if_match("\"42-raw\""), Ok(Condition::Revision(Revision(42))));
        assert_eq!(if_match("42"), Ok(Condition::Revision(Revision(42))));
        assert_eq!(if_match("*"), Ok(Condition::Present));
        for rewritten in ["W/\"42\"", "\"42-gzip\"", "W/\"42-raw-br\"", "\"42-raw--gzip\""] {
            assert_eq!(
                if_match(rewritten),
                Ok(Condition::Revision(Revision(42))),
                "{rewritten} is a proxy's version of our ETag and should match"
            );
        }
        for malformed in [
            "",
            "\"\"",
            "\"42",
            "42\"",
            "\"+42\"",
            "\"042\"",
            "W/42",
            "\"42-gz\"",
            "\"-gzip\"",
            "\"1\", \"2\"",
            "\"x\"",
            "\"99999999999999999999\"",
            "\"-raw\"",
        ] {
            assert!(if_match(malformed).is_err(), "{malformed} should be rejected");
        }
    }
}
