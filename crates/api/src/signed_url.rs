//! Builds and parses signed URLs, and sets the headers of their responses.
//!
//! A signed URL has the format `TARGET[&filename=NAME]&link=SIGNATURE`. The signature covers
//! everything that precedes it. The service tier creates and verifies signatures.

use http::{HeaderMap, HeaderValue, Uri, header};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use crate::{
    request::key::{self, ENCODED},
    response::{Response, headers::CROSS_ORIGIN_RESOURCE_POLICY},
};

/// The query parameter that contains the signature. It must be the last parameter.
pub(crate) const SIGNATURE: &str = "link=";
/// The query parameter that contains the download's file name. It directly precedes the signature.
pub(crate) const FILENAME: &str = "filename=";

/// The characters that browsers encode or replace before sending a URL (the percent-encode sets of
/// the WHATWG URL standard).
const REWRITTEN_BY_BROWSERS: &AsciiSet = &CONTROLS
    .add(b'\'')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'`')
    .add(b'{')
    .add(b'}')
    .add(b'^')
    .add(b'|')
    .add(b'\\');

/// Builds the string to sign from a path, its query, and a file name. The result is encoded so that
/// browsers send it unchanged.
pub(crate) fn target(path: &str, filename: Option<&str>) -> String {
    let path = encode_like_browser(path);
    match filename {
        Some(name) => append(&path, FILENAME, &utf8_percent_encode(name, ENCODED).to_string()),
        None => path,
    }
}

fn encode_like_browser(path: &str) -> String {
    utf8_percent_encode(path, REWRITTEN_BY_BROWSERS).to_string()
}

/// Returns the encodings in which a received target may have been signed. They all decode to the
/// same request.
pub(crate) fn candidate_encodings(received: &str) -> [String; 2] {
    // A client may have decoded the characters that `target` encodes.
    [received.to_owned(), encode_like_browser(received)]
}

/// Appends a query parameter to `target`.
pub(crate) fn append(target: &str, parameter: &str, value: &str) -> String {
    let separator = if target.contains('?') { '&' } else { '?' };
    format!("{target}{separator}{parameter}{value}")
}

/// If `parameter` is the last query parameter, returns the part of `target` before it and the
/// parameter's value.
pub(crate) fn split_last_parameter<'a>(
    target: &'a str,
    parameter: &str,
) -> Option<(&'a str, &'a str)> {
    let (_, query) = target.split_once('?')?;
    let last = query.rsplit('&').next()?;

    let before = target.strip_suffix(last)?.strip_suffix(['?', '&'])?;
    let value = last.strip_prefix(parameter)?;
    Some((before, value))
}

/// Returns whether any query parameter is a signature.
pub(crate) fn has_signature(uri: &Uri) -> bool {
    uri.query().is_some_and(|query| query.split('&').any(|pair| pair.starts_with(SIGNATURE)))
}

/// A parsed signed URL.
pub(crate) struct SignedUrl {
    /// The request URI without the signature and file name parameters.
    pub(crate) uri: Uri,
    filename: Option<String>,
    /// Whether the signature was verified. A server without a token does not verify signatures, so
    /// any site could forge the URL and cross-origin embedding must stay disabled.
    is_verified: bool,
}

impl SignedUrl {
    /// Splits a signed target into the request URI and the file name.
    pub(crate) fn parse(target: &str, is_verified: bool) -> Option<Self> {
        let (uri, filename) = match split_last_parameter(target, FILENAME) {
            Some((uri, name)) => {
                (uri, Some(percent_decode_str(name).decode_utf8_lossy().into_owned()))
            }
            None => (target, None),
        };

        Some(Self { uri: uri.parse().ok()?, filename, is_verified })
    }

    /// Sets the download's file name and, if the signature was verified, allows any site to embed
    /// the response.
    pub(crate) fn add_headers(self, response: &mut Response) {
        if !response.status().is_success() {
            return;
        }

        let headers = response.headers_mut();
        let filename = self.filename.or_else(|| default_filename(&self.uri, headers));
        if let Some(disposition) = filename.as_deref().and_then(disposition) {
            headers.insert(header::CONTENT_DISPOSITION, disposition);
        }

        if self.is_verified {
            headers.insert(CROSS_ORIGIN_RESOURCE_POLICY, HeaderValue::from_static("cross-origin"));
        }
    }
}

/// Derives a file name from the requested key.
fn default_filename(uri: &Uri, response_headers: &HeaderMap) -> Option<String> {
    let segment = last_key_segment(uri)?;

    // Only raw values have `Accept-Ranges`. Other responses are JSON and must not be saved with the
    // extension of an image or an archive, for example.
    let is_raw_value = response_headers.contains_key(header::ACCEPT_RANGES);
    Some(if is_raw_value { segment } else { format!("{segment}.json") })
}

/// Returns the last segment of the requested key. Segments are separated by slashes, or by colons
/// if the key has no slash.
fn last_key_segment(uri: &Uri) -> Option<String> {
    let (key, _) = key::key_and_query(uri, &["raw", "consistency"]).ok()?;
    let separator = if key.as_str().contains('/') { '/' } else { ':' };
    key.as_str().rsplit(separator).find(|part| !part.is_empty()).map(str::to_owned)
}

/// Returns whether `character` is not allowed in a file name.
pub(crate) fn is_forbidden_in_filename(character: char) -> bool {
    character.is_control() || matches!(character, '/' | '\\')
}

/// Builds a `Content-Disposition` header (RFC 6266). It always contains an ASCII file name, because
/// curl reads only that, and adds the UTF-8 name if it differs.
fn disposition(filename: &str) -> Option<HeaderValue> {
    let name = filename.replace(is_forbidden_in_filename, "_");
    let ascii = name.replace(
        |character: char| !character.is_ascii() || matches!(character, '"' | '%' | ';'),
        "_",
    );

    let utf8_parameter = if ascii == name {
        String::new()
    } else {
        format!("; filename*=UTF-8''{}", utf8_percent_encode(&name, ENCODED))
    };

    HeaderValue::try_from(format!("inline; filename=\"{ascii}\"{utf8_parameter}")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_must_be_the_last_parameter() {
        for (target, found) in [
            ("/a?link=x.1.y", Some(("/a", "x.1.y"))),
            ("/a?b=c&link=x", Some(("/a?b=c", "x"))),
            ("/a?b=link=x", None),
            ("/a?link=x&b=c", None),
            ("/link=x", None),
            ("/a&link=x/", None),
            ("/a&link=x?b=c", None),
            ("/a", None),
        ] {
            assert_eq!(split_last_parameter(target, SIGNATURE), found, "{target}");
        }
    }
}
