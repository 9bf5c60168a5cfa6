//! The key of a request: the raw rest of the path, less one slash at its end, percent-decoded exactly once; or `?key=`.

use http::{HeaderName, HeaderValue, Uri};
use kvstore_types::{Key, KeyError};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::query::{Query, percent_decode};
use crate::{
    operation::{BASE, KV},
    problem::{Kind, Problem, sentence},
};

/// The header that names the key of a write's answer, percent-encoded.
pub(crate) const KV_KEY: HeaderName = HeaderName::from_static("kv-key");

/// All but the unreserved characters of RFC 3986.
pub(crate) const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The key that a request is about, and its query parameters (of which `key` is known only where the path names none).
///
/// # Errors
/// The key or the query is not valid.
pub(crate) fn key_and_query<'a>(uri: &'a Uri, known: &[&str]) -> Result<(Key, Query<'a>), Problem> {
    let rest = uri.path().strip_prefix(KV).unwrap_or_default();
    if rest.is_empty() {
        let known: Vec<&str> = known.iter().copied().chain(["key"]).collect();
        let query = Query::parse(uri.query(), &known)?;
        let key = query.get("key").ok_or(KeyError::Empty).and_then(Key::new).map_err(bad_key)?;
        return Ok((key, query));
    }
    Ok((from_path(rest)?, Query::parse(uri.query(), known)?))
}

/// The key that the rest of a path names.
///
/// # Errors
/// It is not valid.
pub(crate) fn from_path(rest: &str) -> Result<Key, Problem> {
    let raw = rest.strip_suffix('/').unwrap_or(rest);
    let bytes = percent_decode(raw).map_err(|detail| Problem::new(Kind::BadKey, detail))?;
    Key::from_bytes(&bytes).map_err(bad_key)
}

/// A key that breaks a rule.
pub(crate) fn bad_key(error: KeyError) -> Problem {
    Problem::new(Kind::BadKey, sentence(&error.to_string()))
}

/// The key as the `KV-Key` header has it.
pub(crate) fn header_value(key: &Key) -> Option<HeaderValue> {
    HeaderValue::from_str(&utf8_percent_encode(key.as_str(), ENCODED).to_string()).ok()
}

/// The path of a key. Keys whose path a client or a proxy may rewrite are named in the query.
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
            assert!(key_and_query(&uri, &[]).is_err(), "{uri} must be refused");
        }
    }
}
