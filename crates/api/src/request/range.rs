//! Range requests (RFC 9110, 14): one part of a value's bytes.

use std::ops::Range;

use http::{HeaderMap, HeaderValue, header};

/// What a client asks for of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Part {
    Whole,
    Bytes(Range<usize>),
    /// 416: nothing of the value lies in the range.
    Nothing,
}

/// The part that the headers ask for. Several ranges at once, other units and what is no range get the whole value, as the RFC allows; so does
/// a client that has another state, by its `If-Range`.
pub(crate) fn of(
    headers: &HeaderMap,
    length: usize,
    etag: &HeaderValue,
    modified: Option<&HeaderValue>,
) -> Part {
    let mut ranges = headers.get_all(header::RANGE).into_iter();
    let (Some(range), None) = (ranges.next(), ranges.next()) else { return Part::Whole };
    let is_same =
        headers.get(header::IF_RANGE).is_none_or(|state| state == etag || Some(state) == modified);
    if !is_same {
        return Part::Whole;
    }
    range.to_str().ok().and_then(|range| parse(range, length)).unwrap_or(Part::Whole)
}

fn parse(text: &str, length: usize) -> Option<Part> {
    let (unit, range) = text.split_once('=')?;
    let (first, last) = range.trim().split_once('-')?;
    if !unit.trim().eq_ignore_ascii_case("bytes") {
        return None;
    }
    let part = match (first, last) {
        ("", last) => length.saturating_sub(number(last)?)..length,
        (first, "") => number(first)?..length,
        (first, last) => {
            let (first, last) = (number(first)?, number(last)?);
            if first > last {
                return None;
            }
            first..last.saturating_add(1).min(length)
        }
    };
    Some(if part.is_empty() { Part::Nothing } else { Part::Bytes(part) })
}

/// A number of any length: one that is too large lies behind every value.
fn number(text: &str) -> Option<usize> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_a_part_or_is_ignored() {
        for (range, part) in [
            ("bytes=0-0", Part::Bytes(0..1)),
            ("bytes=2-5", Part::Bytes(2..6)),
            ("Bytes=2-99999999999999999999999", Part::Bytes(2..10)),
            ("bytes=7-", Part::Bytes(7..10)),
            ("bytes=-3", Part::Bytes(7..10)),
            ("bytes=-30", Part::Bytes(0..10)),
            ("bytes=10-", Part::Nothing),
            ("bytes=10-12", Part::Nothing),
            ("bytes=-0", Part::Nothing),
            ("bytes=5-2", Part::Whole),
            ("bytes=0-1,4-5", Part::Whole),
            ("bytes=-", Part::Whole),
            ("bytes=+1-2", Part::Whole),
            ("lines=1-2", Part::Whole),
            ("1-2", Part::Whole),
        ] {
            let headers = HeaderMap::from_iter([(header::RANGE, range.parse().unwrap())]);
            assert_eq!(
                of(&headers, 10, &HeaderValue::from_static("\"1-raw\""), None),
                part,
                "{range}"
            );
        }
        let nothing = HeaderMap::from_iter([(header::RANGE, HeaderValue::from_static("bytes=0-"))]);
        assert_eq!(
            of(&nothing, 0, &HeaderValue::from_static("\"1-raw\""), None),
            Part::Nothing,
            "of an empty value"
        );
    }

    #[test]
    fn a_part_of_another_state_is_not_given() {
        let date = HeaderValue::from_static("Sun, 22 Nov 2026 21:00:00 GMT");
        for (state, is_same) in [
            ("\"1-raw\"", true),
            ("Sun, 22 Nov 2026 21:00:00 GMT", true),
            ("\"2-raw\"", false),
            ("W/\"1-raw\"", false),
            ("\"1-raw-gzip\"", false),
            ("Sun, 22 Nov 2026 21:00:01 GMT", false),
        ] {
            let mut headers =
                HeaderMap::from_iter([(header::RANGE, HeaderValue::from_static("bytes=0-1"))]);
            headers.insert(header::IF_RANGE, state.parse().unwrap());
            let part = of(&headers, 10, &HeaderValue::from_static("\"1-raw\""), Some(&date));
            assert_eq!(part, if is_same { Part::Bytes(0..2) } else { Part::Whole }, "{state}");
        }
    }
}
