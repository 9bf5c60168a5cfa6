//! Tags the media type of JSON values in PostgreSQL and Redis with the revision for which it was
//! written, as in `application/json;revision=17`.
//!
//! A node that runs an earlier version of kvstore and shares the database overwrites a value
//! without updating its media type. Responses embed JSON values verbatim, so a value that is
//! wrongly labeled as JSON would make them unparsable. If a JSON media type is untagged, or its tag
//! differs from the entry's revision, the value is therefore parsed to verify it. No other value
//! needs to be inspected. The tag does not affect earlier versions, because they ignore the
//! parameters of a JSON media type.

use std::borrow::Cow;

use kvstore_types::{MediaType, MediaTypeError, Revision};
use serde_json::value::RawValue;

const TAGGED_JSON_PREFIX: &str = "application/json;revision=";

/// Returns the media type string to store with a value of this revision.
pub(crate) fn tagged_media_type(media_type: &MediaType, revision: Revision) -> Cow<'_, str> {
    if media_type.is_json() {
        format!("{TAGGED_JSON_PREFIX}{revision}").into()
    } else {
        media_type.as_str().into()
    }
}

/// Returns whether the value must be parsed to determine whether it is JSON.
pub(crate) fn needs_verification(stored: &str, revision: Revision) -> bool {
    let tagged_revision =
        stored.strip_prefix(TAGGED_JSON_PREFIX).and_then(|number| number.parse().ok());
    tagged_revision != Some(revision.0)
        && MediaType::new(stored).is_ok_and(|media_type| media_type.is_json())
}

/// Determines the media type of a value from the stored media type string. If `value` is `None`,
/// the stored string is trusted.
pub(crate) fn media_type_of(
    stored: &str,
    revision: Revision,
    value: Option<&[u8]>,
) -> Result<Option<MediaType>, MediaTypeError> {
    let media_type = MediaType::new(stored)?;
    let is_mislabeled =
        value.is_some_and(|value| needs_verification(stored, revision) && !is_json(value));
    Ok((!is_mislabeled).then_some(media_type))
}

fn is_json(value: &[u8]) -> bool {
    serde_json::from_slice::<&RawValue>(value).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_type_without_matching_revision_is_verified_by_parsing() {
        let (json, current, before) = (MediaType::json(), Revision(17), Revision(1));
        for (stored, value, expected) in [
            (tagged_media_type(&json, current), "not parsed", Some(&json)),
            (tagged_media_type(&json, before), "text", None),
            (tagged_media_type(&json, before), " {\"a\": 1.10} ", Some(&json)),
            (MediaType::JSON.into(), "text", None),
            (MediaType::JSON.into(), "", None),
            (MediaType::JSON.into(), "[1] 2", None),
            (MediaType::JSON.into(), "[1]", Some(&json)),
        ] {
            let found = media_type_of(&stored, current, Some(value.as_bytes()));
            assert_eq!(found.as_ref().map(Option::as_ref), Ok(expected), "{value:?} as {stored}");
        }
        assert_eq!(
            media_type_of(MediaType::JSON, current, Some(b"\"\xff\"")),
            Ok(None),
            "JSON must be valid UTF-8"
        );
        assert_eq!(
            MediaType::new(&tagged_media_type(&json, current)),
            Ok(json),
            "versions without tags must read the type as JSON"
        );
        let png = MediaType::new("image/png").expect("a media type");
        assert_eq!(
            media_type_of(&tagged_media_type(&png, current), before, Some(b"x")),
            Ok(Some(png)),
            "other media types are not tagged"
        );
    }
}
