//! Uses the `Accept` header to choose between JSON and the raw value (RFC 9110, 12.5.1).

use http::{HeaderMap, header};
use kvstore_types::MediaType;

use super::headers::essence_of;
use crate::response::ResponseFormat;

/// How well a media range matches a media type. The default value means that it does not match.
#[derive(Clone, Copy, Default)]
struct RangeMatch {
    specificity: Specificity,
    /// The `q` parameter, in thousandths.
    weight: u16,
}

/// How precisely a media range names a media type, from the least to the most precise.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Specificity {
    #[default]
    NoMatch,
    /// `*/*`.
    AnyType,
    /// A range such as `image/*`.
    AnySubtype,
    Exact,
}

/// Returns the format that `Accept` prefers for a value with the media type `stored`.
///
/// The result is JSON unless the raw value has a higher weight, or the same weight and a more
/// specific match. A client that accepts neither format also gets JSON, which is more useful than a
/// 406.
///
/// A client requests the raw value by accepting `application/octet-stream`. If the value is an
/// image, audio or video, accepting its stored type also works, because clients do not want such
/// values as base64. For example, an `<img>` element requests `image/*`.
pub(crate) fn negotiate_format(headers: &HeaderMap, stored: Option<&MediaType>) -> ResponseFormat {
    if headers.get(header::ACCEPT).is_none_or(|accept| accept == "*/*") {
        return ResponseFormat::Json;
    }

    let stored = stored.map(|stored| essence_of(stored.as_str()));
    let media = stored
        .as_ref()
        .and_then(|stored| stored.split_once('/'))
        .filter(|(kind, _)| matches!(*kind, "image" | "audio" | "video"));

    let is_raw = prefers(headers, "application", "octet-stream")
        || media.is_some_and(|(kind, subtype)| prefers(headers, kind, subtype));
    if is_raw { ResponseFormat::Raw } else { ResponseFormat::Json }
}

/// Returns whether `Accept` prefers the given media type to `application/json`.
pub(crate) fn prefers(headers: &HeaderMap, kind: &str, subtype: &str) -> bool {
    let candidate = best_match(headers, kind, subtype);
    let json = best_match(headers, "application", "json");

    if candidate.weight == json.weight {
        candidate.weight > 0 && candidate.specificity > json.specificity
    } else {
        candidate.weight > json.weight
    }
}

/// Returns the match of the most specific range in `Accept`.
fn best_match(headers: &HeaderMap, kind: &str, subtype: &str) -> RangeMatch {
    let ranges = headers
        .get_all(header::ACCEPT)
        .into_iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','));
    ranges
        .filter_map(|range| match_range(range, kind, subtype))
        .max_by_key(|matched| matched.specificity)
        .unwrap_or_default()
}

fn match_range(range: &str, kind: &str, subtype: &str) -> Option<RangeMatch> {
    let mut parts = range.split(';').map(str::trim);
    let (range_kind, range_subtype) = parts.next()?.split_once('/')?;
    let is_same_kind = range_kind.eq_ignore_ascii_case(kind);
    let specificity = if range_kind == "*" && range_subtype == "*" {
        Specificity::AnyType
    } else if is_same_kind && range_subtype == "*" {
        Specificity::AnySubtype
    } else if is_same_kind && range_subtype.eq_ignore_ascii_case(subtype) {
        Specificity::Exact
    } else {
        return None;
    };

    // A missing `q` means full weight, and a malformed `q` means that the type is not accepted.
    let q_text = parts.find_map(|part| part.strip_prefix("q=").or_else(|| part.strip_prefix("Q=")));
    let q = q_text.map_or(1.0, |text| text.parse::<f32>().unwrap_or(0.0)).clamp(0.0, 1.0);
    Some(RangeMatch { specificity, weight: (q * 1000.0) as u16 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_with_the_higher_weight_is_chosen() {
        for (accept, expected) in [
            ("*/*", ResponseFormat::Json),
            ("application/octet-stream", ResponseFormat::Raw),
            ("application/octet-stream, */*", ResponseFormat::Raw),
            ("application/octet-stream;q=0.5, application/json", ResponseFormat::Json),
            ("application/json;q=0.1, application/octet-stream;q=0.2", ResponseFormat::Raw),
            ("application/octet-stream;q=0", ResponseFormat::Json),
            ("application/*", ResponseFormat::Json),
            ("text/html", ResponseFormat::Json),
            ("*/*;q=0.1, Application/Octet-Stream;q=0.2", ResponseFormat::Raw),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT, accept.parse().unwrap());
            assert_eq!(negotiate_format(&headers, None), expected, "Accept: {accept}");
        }
    }

    #[test]
    fn image_is_sent_raw_if_its_type_is_preferred() {
        let img_accept_header = "image/avif,image/webp,image/apng,image/svg+xml,image/*,*/*;q=0.8";
        for (accept, stored, expected) in [
            ("image/png", "image/png", ResponseFormat::Raw),
            ("image/png, application/json;q=0.5", "IMAGE/PNG", ResponseFormat::Raw),
            (img_accept_header, "image/png", ResponseFormat::Raw),
            (img_accept_header, "text/plain", ResponseFormat::Json),
            ("image/gif", "image/png", ResponseFormat::Json),
            ("image/png, application/json", "image/png", ResponseFormat::Json),
            ("text/html", "text/html", ResponseFormat::Json),
        ] {
            let headers = HeaderMap::from_iter([(header::ACCEPT, accept.parse().unwrap())]);
            assert_eq!(
                negotiate_format(&headers, MediaType::new(stored).ok().as_ref()),
                expected,
                "Accept: {accept} for {stored}"
            );
        }
    }
}
