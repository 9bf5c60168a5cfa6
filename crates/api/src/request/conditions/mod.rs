//! Parses the preconditions of writes and batch items: `If-Match`, `If-None-Match` and
//! `If-Unmodified-Since` (RFC 9110, 13). An entry's ETag is its revision. The submodule `read`
//! evaluates the preconditions of reads.

mod read;
mod validators;

use http::{HeaderMap, header};
use kvstore_types::Condition;

pub(crate) use self::read::{PreconditionOutcome, evaluate_read};
use self::validators::{opaque_tag, parse_date_header, revision};
use crate::problem::{ApiProblem, ProblemKind};

/// The conditional headers that a write of a single key may have. `If-Modified-Since` and
/// `If-Range` are accepted and ignored, because RFC 9110 defines them only for reads.
const ALLOWED_ON_WRITE: &[&str] =
    &["if-match", "if-none-match", "if-modified-since", "if-unmodified-since", "if-range"];

/// Parses the condition of a PUT, PATCH or DELETE.
///
/// # Errors
/// Fails if both ETag conditions are present, a condition is not supported, or an `If-` header is
/// unknown, because a condition must never be silently ignored.
pub(crate) fn parse_write_condition(headers: &HeaderMap) -> Result<Option<Condition>, ApiProblem> {
    reject_conditions_except(headers, ALLOWED_ON_WRITE)?;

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
    reject_conditions_except(headers, &[])
}

fn reject_conditions_except(headers: &HeaderMap, allowed: &[&str]) -> Result<(), ApiProblem> {
    let unknown = headers
        .keys()
        .map(http::HeaderName::as_str)
        .find(|name| name.starts_with("if-") && !allowed.contains(name));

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

fn bad_condition(detail: &'static str) -> ApiProblem {
    ApiProblem::new(ProblemKind::BadCondition, detail)
}

#[cfg(test)]
mod tests {
    use kvstore_types::Revision;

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
