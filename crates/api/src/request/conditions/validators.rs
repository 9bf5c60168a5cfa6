//! Parses the ETags and dates that conditional headers contain.
//!
//! An entry's ETag is its revision. Revision 5 has the ETag `"5"` as JSON, and `"5-raw"` as a raw
//! value.
//!
//! A compressing proxy may change the ETag `"5"` to `W/"5"` or `"5-gzip"`. This server never
//! applies a content coding, so it treats both as revision 5.

use http::{HeaderMap, HeaderName};
use kvstore_types::{Revision, Timestamp};

use crate::time::parse_http_date;

/// The suffixes that Apache, lighttpd, Caddy and Jetty append to an ETag, after one or two hyphens.
const CODINGS: [&str; 4] = ["gzip", "br", "zstd", "deflate"];

/// Removes the quotes from an ETag, along with any `W/` prefix or coding suffix that a proxy added.
/// An unquoted ETag is returned unchanged.
pub(super) fn opaque_tag(tag: &str) -> &str {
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

/// Returns the revision that an ETag without quotes stands for.
pub(super) fn revision(tag: &str) -> Option<Revision> {
    let digits = strip_raw_suffix(tag);
    // `parse` would also accept a plus sign or leading zeros.
    let has_only_digits = digits.bytes().all(|byte| byte.is_ascii_digit());
    let has_leading_zero = digits.len() > 1 && digits.starts_with('0');
    if !has_only_digits || has_leading_zero {
        return None;
    }

    digits.parse().ok().map(Revision)
}

/// Removes the `-raw` suffix, because the JSON and raw formats of an entry have the same revision.
pub(super) fn strip_raw_suffix(tag: &str) -> &str {
    tag.strip_suffix("-raw").unwrap_or(tag)
}

/// Parses a date header. Returns `None` if it is missing, repeated, or malformed.
pub(super) fn parse_date_header(headers: &HeaderMap, name: &HeaderName) -> Option<Timestamp> {
    let mut values = headers.get_all(name).into_iter();
    let first = values.next()?;
    if values.next().is_some() { None } else { parse_http_date(first.to_str().ok()?.trim()) }
}
