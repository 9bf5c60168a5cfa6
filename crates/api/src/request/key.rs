//! Extracts the key from a request's path or from its `key` query parameter.
//!
//! For a key in the path, one trailing slash is removed and the rest is percent-decoded exactly
//! once.

use http::{HeaderName, HeaderValue, Uri};
use kvstore_types::{Key, KeyError};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::query::{Query, percent_decode};
use crate::{
    operation::{BASE, KV},
    problem::{ApiProblem, ProblemKind, sentence},
};

/// The header that contains the percent-encoded key in the response to a write.
pub(crate) const KV_KEY: HeaderName = HeaderName::from_static("kv-key");

/// The characters to percent-encode, which are all except the unreserved characters of RFC 3986.
pub(crate) const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Returns the key and the query parameters of a request. The `key` parameter is allowed only if
/// the path does not contain a key.
///
/// # Errors
/// Fails if the key or the query is invalid.
pub(crate) fn key_and_query<'a>(
    uri: &'a Uri,
    known: &[&str],
) -> Result<(Key, Query<'a>), ApiProblem> {
    key_and_query_under(KV, uri, known)
}

/// Like [`key_and_query`], for a path in which the key follows `prefix`.
///
/// # Errors
/// Fails if the key or the query is invalid.
pub(crate) fn key_and_query_under<'a>(
    prefix: &str,
    uri: &'a Uri,
    known: &[&str],
) -> Result<(Key, Query<'a>), ApiProblem> {
    let key_in_path = uri.path().strip_prefix(prefix).unwrap_or_default();
    if key_in_path.is_empty() {
        let known: Vec<&str> = known.iter().copied().chain(["key"]).collect();
        let query = Query::parse(uri.query(), &known)?;
        let key = query.get("key").ok_or(KeyError::Empty).and_then(Key::new).map_err(bad_key)?;
        return Ok((key, query));
    }

    let key = from_path(key_in_path)?;
    let query = Query::parse(uri.query(), known)?;
    Ok((key, query))
}

/// Parses a key from the part of the path that follows `/kv/`.
///
/// # Errors
/// Fails if the key is invalid.
pub(crate) fn from_path(key_in_path: &str) -> Result<Key, ApiProblem> {
    let raw = key_in_path.strip_suffix('/').unwrap_or(key_in_path);
    let bytes =
        percent_decode(raw).map_err(|detail| ApiProblem::new(ProblemKind::BadKey, detail))?;
    Key::from_bytes(&bytes).map_err(bad_key)
}

/// Converts a key validation error into a problem.
pub(crate) fn bad_key(error: KeyError) -> ApiProblem {
    ApiProblem::new(ProblemKind::BadKey, sentence(&error.to_string()))
}

/// Returns the value of the `KV-Key` header for `key`.
pub(crate) fn header_value(key: &Key) -> Option<HeaderValue> {
    HeaderValue::from_str(&utf8_percent_encode(key.as_str(), ENCODED).to_string()).ok()
}

/// Returns the value of the `Location` header for `key`. If a client or proxy might normalize the
/// path, the key is put in the query string instead.
pub(crate) fn location(key: &Key) -> Option<HeaderValue> {
    let encoded = utf8_percent_encode(key.as_str(), ENCODED).to_string();
    let may_be_normalized =
        key.as_str().split('/').any(|segment| matches!(segment, "" | "." | ".."));
    let path = if may_be_normalized {
        format!("{BASE}/kv/?key={encoded}")
    } else {
        format!("{BASE}/kv/{encoded}/")
    };
    HeaderValue::from_str(&path).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key_of(uri: &'static str) -> Result<String, String> {
        let uri = Uri::from_static(uri);
        key_and_query(&uri, &[])
            .map(|(key, _)| key.as_str().to_owned())
            .map_err(|problem| problem.into_response("-", false).status().to_string())
    }

    #[test]
    fn key_is_decoded_exactly_once() {
        assert_eq!(key_of("/kv-store/v1/kv/a%252Fb/").as_deref(), Ok("a%2Fb"));
        assert_eq!(key_of("/kv-store/v1/kv/a%2Fb").as_deref(), Ok("a/b"));
        assert_eq!(key_of("/kv-store/v1/kv/a/b//").as_deref(), Ok("a/b/"));
        assert_eq!(key_of("/kv-store/v1/kv/a+b/").as_deref(), Ok("a+b"));
        assert_eq!(key_of("/kv-store/v1/kv/../").as_deref(), Ok(".."));
        assert_eq!(key_of("/kv-store/v1/kv/?key=a+b%2B").as_deref(), Ok("a b+"));
    }

    #[test]
    fn invalid_percent_encoding_is_rejected() {
        for uri in ["%zz", "%", "a%2", "%ff", "%00", "/"] {
            let uri: Uri = format!("/kv-store/v1/kv/{uri}").parse().unwrap();
            assert!(key_and_query(&uri, &[]).is_err(), "{uri} should be rejected");
        }
    }
}
