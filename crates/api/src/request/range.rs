//! Parses range requests for a single byte range of a value (RFC 9110, 14).

use std::ops::Range;

use http::{HeaderMap, HeaderValue, header};

/// The part of a value that a client requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RequestedRange {
    Whole,
    Bytes(Range<usize>),
    /// The range does not overlap the value (416).
    Unsatisfiable,
}

/// Returns the part of the value to send. As the RFC allows, multiple ranges, unknown units and
/// malformed ranges select the whole value. So does an `If-Range` that does not match.
pub(crate) fn requested_range(
    headers: &HeaderMap,
    length: usize,
    etag: &HeaderValue,
    modified: Option<&HeaderValue>,
) -> RequestedRange {
    let mut ranges = headers.get_all(header::RANGE).into_iter();
    let Some(range) = ranges.next() else { return RequestedRange::Whole };
    let is_repeated = ranges.next().is_some();
    if is_repeated {
        return RequestedRange::Whole;
    }

    let is_current = headers
        .get(header::IF_RANGE)
        .is_none_or(|validator| validator == etag || Some(validator) == modified);
    if !is_current {
        return RequestedRange::Whole;
    }

    range.to_str().ok().and_then(|range| parse(range, length)).unwrap_or(RequestedRange::Whole)
}

fn parse(text: &str, length: usize) -> Option<RequestedRange> {
    let (unit, range) = text.split_once('=')?;
    let (first, last) = range.trim().split_once('-')?;
    if !unit.trim().eq_ignore_ascii_case("bytes") {
        return None;
    }

    let part = match (first, last) {
        // `-500` selects the last 500 bytes.
        ("", suffix_len) => length.saturating_sub(number(suffix_len)?)..length,
        // `500-` selects everything from offset 500.
        (first, "") => number(first)?..length,
        // `0-499` includes the byte at offset 499.
        (first, last) => {
            let first = number(first)?;
            let last = number(last)?;
            if first > last {
                return None;
            }
            first..last.saturating_add(1).min(length)
        }
    };

    Some(if part.is_empty() { RequestedRange::Unsatisfiable } else { RequestedRange::Bytes(part) })
}

/// Parses a decimal number. It saturates on overflow, because such an offset is beyond the end of
/// any value.
fn number(text: &str) -> Option<usize> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_parsed_or_ignored() {
        for (range, part) in [
            ("bytes=0-0", RequestedRange::Bytes(0..1)),
            ("bytes=2-5", RequestedRange::Bytes(2..6)),
            ("Bytes=2-99999999999999999999999", RequestedRange::Bytes(2..10)),
            ("bytes=7-", RequestedRange::Bytes(7..10)),
            ("bytes=-3", RequestedRange::Bytes(7..10)),
            ("bytes=-30", RequestedRange::Bytes(0..10)),
            ("bytes=10-", RequestedRange::Unsatisfiable),
            ("bytes=10-12", RequestedRange::Unsatisfiable),
            ("bytes=-0", RequestedRange::Unsatisfiable),
            ("bytes=5-2", RequestedRange::Whole),
            ("bytes=0-1,4-5", RequestedRange::Whole),
            ("bytes=-", RequestedRange::Whole),
            ("bytes=+1-2", RequestedRange::Whole),
            ("lines=1-2", RequestedRange::Whole),
            ("1-2", RequestedRange::Whole),
        ] {
            let headers = HeaderMap::from_iter([(header::RANGE, range.parse().unwrap())]);
            assert_eq!(
                requested_range(&headers, 10, &HeaderValue::from_static("\"1-raw\""), None),
                part,
                "{range}"
            );
        }
        let from_start_headers =
            HeaderMap::from_iter([(header::RANGE, HeaderValue::from_static("bytes=0-"))]);
        assert_eq!(
            requested_range(&from_start_headers, 0, &HeaderValue::from_static("\"1-raw\""), None),
            RequestedRange::Unsatisfiable,
            "no range of an empty value is satisfiable"
        );
    }

    #[test]
    fn mismatched_if_range_selects_the_whole_value() {
        let date = HeaderValue::from_static("Sun, 22 Nov 2026 21:00:00 GMT");
        for (validator, is_current) in [
            ("\"1-raw\"", true),
            ("Sun, 22 Nov 2026 21:00:00 GMT", true),
            ("\"2-raw\"", false),
            ("W/\"1-raw\"", false),
            ("\"1-raw-gzip\"", false),
            ("Sun, 22 Nov 2026 21:00:01 GMT", false),
        ] {
            let mut headers =
                HeaderMap::from_iter([(header::RANGE, HeaderValue::from_static("bytes=0-1"))]);
            headers.insert(header::IF_RANGE, validator.parse().unwrap());
            let part =
                requested_range(&headers, 10, &HeaderValue::from_static("\"1-raw\""), Some(&date));
            assert_eq!(
                part,
                if is_current { RequestedRange::Bytes(0..2) } else { RequestedRange::Whole },
                "{validator}"
            );
        }
    }
}
