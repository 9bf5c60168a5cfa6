//! Formats and parses timestamps. JSON uses RFC 3339 with six decimal places, and headers
//! use HTTP dates.

use std::ops::Range;

use http::HeaderValue;
use jiff::{fmt::rfc2822::DateTimePrinter, tz::Offset};
use kvstore_types::Timestamp;

const NANOS_PER_MICRO: u32 = 1_000;

/// Converts a timestamp and clamps it to jiff's range. Only a broken system clock can produce a
/// value outside that range, and it must not cause responses to fail.
fn to_jiff(time: Timestamp) -> jiff::Timestamp {
    let bound = if time < Timestamp::ZERO { jiff::Timestamp::MIN } else { jiff::Timestamp::MAX };
    jiff::Timestamp::from_microsecond(time.as_micros()).unwrap_or(bound)
}

/// Appends a timestamp in the format `2026-11-22T21:00:00.000000Z`.
pub(crate) fn write_time(out: &mut Vec<u8>, time: Timestamp) {
    let at = Offset::UTC.to_datetime(to_jiff(time));

    let mut text = *b"0000-00-00T00:00:00.000000Z";
    write_digits(&mut text, 0..4, at.year().unsigned_abs().into());
    write_digits(&mut text, 5..7, at.month().unsigned_abs().into());
    write_digits(&mut text, 8..10, at.day().unsigned_abs().into());
    write_digits(&mut text, 11..13, at.hour().unsigned_abs().into());
    write_digits(&mut text, 14..16, at.minute().unsigned_abs().into());
    write_digits(&mut text, 17..19, at.second().unsigned_abs().into());
    write_digits(&mut text, 20..26, at.subsec_nanosecond().unsigned_abs() / NANOS_PER_MICRO);

    out.extend_from_slice(&text);
}

/// Overwrites `position`, which must be within `text`, with the zero-padded digits of `number`.
#[inline]
fn write_digits(text: &mut [u8], position: Range<usize>, mut number: u32) {
    for digit in text.get_mut(position).unwrap_or_default().iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

/// Parses a timestamp in the format of [`write_time`]. Precision finer than a microsecond is
/// rejected because it cannot be stored.
pub(crate) fn parse_time(text: &str) -> Option<Timestamp> {
    let instant: jiff::Timestamp = text.parse().ok()?;
    let is_whole_micros =
        instant.subsec_nanosecond().unsigned_abs().is_multiple_of(NANOS_PER_MICRO);
    is_whole_micros.then(|| Timestamp::from_micros(instant.as_microsecond()))
}

/// Formats a timestamp as an HTTP date (RFC 9110, 5.6.7), dropping fractional seconds.
pub(crate) fn http_date(time: Timestamp) -> Option<HeaderValue> {
    let text = DateTimePrinter::new().timestamp_to_rfc9110_string(&to_jiff(time)).ok()?;
    HeaderValue::from_maybe_shared(bytes::Bytes::from(text)).ok()
}

/// Returns the current system time as an HTTP date.
pub(crate) fn http_date_now() -> String {
    DateTimePrinter::new().timestamp_to_rfc9110_string(&jiff::Timestamp::now()).unwrap_or_default()
}

/// Parses an HTTP date in any of its three formats (RFC 9110, 5.6.7).
pub(crate) fn parse_http_date(text: &str) -> Option<Timestamp> {
    let instant = jiff::Timestamp::try_from(httpdate::parse_http_date(text).ok()?).ok()?;
    Some(Timestamp::from_micros(instant.as_microsecond()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_have_six_decimal_places() {
        let mut out = Vec::new();
        write_time(&mut out, Timestamp::from_micros(1_795_381_200_000_007));
        assert_eq!(String::from_utf8(out).unwrap(), "2026-11-22T21:00:00.000007Z");
        assert_eq!(
            http_date(Timestamp::from_micros(1_795_381_200_000_007)).unwrap(),
            "Sun, 22 Nov 2026 21:00:00 GMT"
        );
    }

    #[test]
    fn all_http_date_formats_are_parsed() {
        for text in [
            "Sun, 06 Nov 1994 08:49:37 GMT",
            "Sunday, 06-Nov-94 08:49:37 GMT",
            "Sun Nov  6 08:49:37 1994",
        ] {
            assert_eq!(
                parse_http_date(text),
                Some(Timestamp::from_micros(784_111_777_000_000)),
                "{text}"
            );
        }
        for text in
            ["x", "", "784111777", "Sun, 06 Nov 1994 08:49:37", "Sun, 31 Feb 1994 08:49:37 GMT"]
        {
            assert_eq!(parse_http_date(text), None, "{text:?}");
        }
    }

    #[test]
    fn timestamps_are_parsed_with_microsecond_precision() {
        assert_eq!(
            parse_time("2026-11-22T21:00:00.000007Z"),
            Some(Timestamp::from_micros(1_795_381_200_000_007))
        );
        for text in ["2026-11-22T21:00:00.0000071Z", "2026-11-22", "yesterday", ""] {
            assert_eq!(parse_time(text), None, "{text:?}");
        }
    }

    #[test]
    fn extreme_timestamps_are_formatted() {
        for micros in [i64::MIN, i64::MAX] {
            let mut out = Vec::new();
            write_time(&mut out, Timestamp::from_micros(micros));
            assert_eq!(out.len(), 27, "timestamp {micros} should have the fixed width");
        }
    }
}
