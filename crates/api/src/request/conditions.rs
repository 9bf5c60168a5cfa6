//! Conditional requests (RFC 9110, 13): `If-Match`, `If-None-Match` and the dates, of reads, writes and the items of a batch.
//!
//! A proxy that compresses changes ETags on their way: `"5"` becomes `W/"5"` or `"5-gzip"`. Both still name the state 5, which has no
//! codings here, so they are taken as what they were.

use http::{HeaderMap, HeaderName, HeaderValue, header};
use kvstore_types::{Condition, Revision, Timestamp};

use crate::{
    problem::{Kind, Problem},
    serializers::time::parse_http_date,
};

/// What Apache, lighttpd, Caddy and Jetty put behind an ETag, after one hyphen or two.
const CODINGS: [&str; 4] = ["gzip", "br", "zstd", "deflate"];

/// What the conditions of a read come to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Precondition {
    Passed,
    /// 304: the reader has this state.
    NotModified,
    /// 412.
    Failed,
}

/// Evaluates the conditions of a GET or HEAD in the order of RFC 9110, 13.2.2. One that can't be read names no state, and a date that is
/// none is ignored.
pub(crate) fn evaluate_read(
    headers: &HeaderMap,
    etag: impl Fn() -> HeaderValue,
    modified: Option<Timestamp>,
) -> Precondition {
    let etag_matches = |name: HeaderName, normalize: fn(&str) -> &str| {
        headers.contains_key(&name).then(|| list_matches(headers, &name, &etag(), normalize))
    };
    let is_unmodified = |name: HeaderName| {
        Some(modified?.whole_seconds() <= parse_date_header(headers, &name)?.whole_seconds())
    };
    if !etag_matches(header::IF_MATCH, strip_raw_suffix)
        .or_else(|| is_unmodified(header::IF_UNMODIFIED_SINCE))
        .unwrap_or(true)
    {
        return Precondition::Failed;
    }
    let is_cached = etag_matches(header::IF_NONE_MATCH, |tag| tag)
        .or_else(|| is_unmodified(header::IF_MODIFIED_SINCE));
    if is_cached.unwrap_or(false) { Precondition::NotModified } else { Precondition::Passed }
}

/// Whether a list of ETags has the current one.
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

/// The date of a header, unless there is none, or more than one.
fn parse_date_header(headers: &HeaderMap, name: &HeaderName) -> Option<Timestamp> {
    let mut values = headers.get_all(name).into_iter();
    let first = values.next()?;
    if values.next().is_some() { None } else { parse_http_date(first.to_str().ok()?.trim()) }
}

/// The condition of a PUT, PATCH or DELETE.
///
/// # Errors
/// Both conditions at once, one that this server can't hold, or an `If-` header that it does not know: a condition is never ignored.
pub(crate) fn parse_write_condition(headers: &HeaderMap) -> Result<Option<Condition>, Problem> {
    reject_unknown(headers, |name| {
        matches!(
            name,
            "if-match" | "if-none-match" | "if-modified-since" | "if-unmodified-since" | "if-range"
        )
    })?;
    match (
        single_value(headers, &header::IF_MATCH)?,
        single_value(headers, &header::IF_NONE_MATCH)?,
    ) {
        // Beside an ETag a date has no say (RFC 9110, 13.1.4), and an absent key was not modified.
        (None, None) => unmodified_since(headers),
        (Some(_), Some(_)) => Err(bad_condition(
            "If-Match and If-None-Match can't be sent together; a write takes one condition.",
        )),
        (Some(tag), None) => if_match(tag).map(Some).map_err(bad_condition),
        (None, Some(tag)) => if_none_match(tag).map(Some).map_err(bad_condition),
    }
}

/// `If-Unmodified-Since`, for clients that lock by date.
fn unmodified_since(headers: &HeaderMap) -> Result<Option<Condition>, Problem> {
    if !headers.contains_key(header::IF_UNMODIFIED_SINCE) {
        return Ok(None);
    }
    let date = parse_date_header(headers, &header::IF_UNMODIFIED_SINCE);
    let detail = "If-Unmodified-Since takes one date, like Sun, 22 Nov 2026 21:00:00 GMT; If-Match takes an ETag, which is exact.";
    date.map(|date| Some(Condition::UnmodifiedSince(date))).ok_or_else(|| bad_condition(detail))
}

/// A batch carries its conditions in its items.
///
/// # Errors
/// There is an `If-` header.
pub(crate) fn reject_on_batch(headers: &HeaderMap) -> Result<(), Problem> {
    reject_unknown(headers, |_| false)
}

fn reject_unknown(headers: &HeaderMap, known: impl Fn(&str) -> bool) -> Result<(), Problem> {
    let unknown = headers
        .keys()
        .map(http::HeaderName::as_str)
        .find(|name| name.starts_with("if-") && !known(name));
    match unknown {
        None => Ok(()),
        Some(name) => Err(Problem::new(
            Kind::BadCondition,
            format!(
                "The header {name} is not taken here: PUT and DELETE take If-Match and If-None-Match, items of a batch if_match and if_none_match."
            ),
        )),
    }
}

/// The one value of a header that must not be repeated.
fn single_value<'a>(
    headers: &'a HeaderMap,
    name: &http::HeaderName,
) -> Result<Option<&'a str>, Problem> {
    let mut values = headers.get_all(name).into_iter();
    let first = values.next();
    if values.next().is_some() {
        return Err(bad_condition("A condition is sent twice; a write takes one."));
    }
    first
        .map(|value| {
            value
                .to_str()
                .map(str::trim)
                .map_err(|_| bad_condition("A condition holds characters that no ETag has."))
        })
        .transpose()
}

/// `If-Match`, as a header or in a batch's item: `*`, or an ETag of this server in either form, with or without its quotes.
pub(crate) fn if_match(text: &str) -> Result<Condition, &'static str> {
    if text == "*" {
        return Ok(Condition::Present);
    }
    revision(opaque_tag(text))
        .map(Condition::Revision)
        .ok_or("If-Match takes * or one ETag as this server gives it, like \"42\".")
}

/// `If-None-Match` of a write: only `*`.
pub(crate) fn if_none_match(text: &str) -> Result<Condition, &'static str> {
    if text == "*" { Ok(Condition::Absent) } else { Err("If-None-Match of a write takes only *.") }
}

fn revision(tag: &str) -> Option<Revision> {
    let digits = strip_raw_suffix(tag);
    // `parse` alone would take a sign, and another spelling of the same number.
    let is_canonical = digits.bytes().all(|byte| byte.is_ascii_digit())
        && !(digits.len() > 1 && digits.starts_with('0'));
    is_canonical.then(|| digits.parse().ok().map(Revision)).flatten()
}

/// What is between the quotes of an ETag, without what a proxy added. A text without quotes is taken as it is.
fn opaque_tag(tag: &str) -> &str {
    let Some(tag) = tag
        .strip_prefix("W/")
        .unwrap_or(tag)
        .strip_prefix('"')
        .and_then(|tag| tag.strip_suffix('"'))
    else {
        return tag;
    };
    let coded = CODINGS.iter().find_map(|coding| tag.strip_suffix(*coding)?.strip_suffix('-'));
    coded.map_or(tag, |tag| tag.strip_suffix('-').unwrap_or(tag))
}

/// The revision is the same in both forms of an entry.
fn strip_raw_suffix(tag: &str) -> &str {
    tag.strip_suffix("-raw").unwrap_or(tag)
}

fn bad_condition(detail: &'static str) -> Problem {
    Problem::new(Kind::BadCondition, detail)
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
                "{rewritten}, as a proxy makes it of ours"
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
            assert!(if_match(malformed).is_err(), "{malformed} must be refused");
        }
    }
}
