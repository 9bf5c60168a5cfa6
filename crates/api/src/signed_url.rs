//! Signed links in HTTP: their form in a URL, `TARGET[&filename=NAME]&link=SIGNATURE`, and the headers of their answers. The signature
//! covers all before it, and is made and checked by the service tier.

use http::{HeaderValue, Uri, header};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use crate::{
    request::key::{self, ENCODED},
    response::{Response, headers::CROSS_ORIGIN_RESOURCE_POLICY},
};

/// The parameter with the signature. It comes last.
pub(crate) const SIGNATURE: &str = "link=";
/// The parameter with the name of a download. It comes before the signature.
pub(crate) const FILENAME: &str = "filename=";

/// What browsers encode or replace before they send a URL (the percent-encode sets of the WHATWG URL standard).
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

/// What is signed: a path with its query and file name, spelled so that browsers send it unchanged.
pub(crate) fn target(path: &str, filename: Option<&str>) -> String {
    let path = utf8_percent_encode(path, REWRITTEN_BY_BROWSERS).to_string();
    match filename {
        Some(name) => append(&path, FILENAME, &utf8_percent_encode(name, ENCODED).to_string()),
        None => path,
    }
}

/// The spellings in which a received target may have been signed. All of them decode to the same request.
pub(crate) fn candidate_encodings(received: &str) -> Vec<String> {
    // Earlier versions signed apostrophes unencoded.
    let legacy = received
        .split_once('?')
        .map(|(path, query)| format!("{path}?{}", query.replace("%27", "'")));
    [received.to_owned(), target(received, None)].into_iter().chain(legacy).collect()
}

/// Adds a last parameter.
pub(crate) fn append(target: &str, parameter: &str, value: &str) -> String {
    format!("{target}{}{parameter}{value}", if target.contains('?') { '&' } else { '?' })
}

/// What comes before a parameter and its value, if it is the last one.
pub(crate) fn split_last_parameter<'a>(
    target: &'a str,
    parameter: &str,
) -> Option<(&'a str, &'a str)> {
    let last = target.split_once('?')?.1.rsplit('&').next()?;
    Some((target.strip_suffix(last)?.strip_suffix(['?', '&'])?, last.strip_prefix(parameter)?))
}

/// The link that a request came by.
pub(crate) struct SignedUrl {
    /// The request without the link's own parameters.
    pub(crate) uri: Uri,
    filename: Option<String>,
    /// A server without a token checks no signature: any site could write such a link, so it allows no embedding.
    is_verified: bool,
}

impl SignedUrl {
    /// Takes a link's target apart.
    pub(crate) fn parse(target: &str, is_verified: bool) -> Option<Self> {
        let (uri, filename) = split_last_parameter(target, FILENAME)
            .map_or((target, None), |(uri, name)| (uri, Some(name)));
        let filename =
            filename.map(|name| percent_decode_str(name).decode_utf8_lossy().into_owned());
        Some(Self { uri: uri.parse().ok()?, filename, is_verified })
    }

    /// Names the download, and lets pages of any site embed it.
    pub(crate) fn add_headers(self, response: &mut Response) {
        if !response.status().is_success() {
            return;
        }
        let headers = response.headers_mut();
        // Only the value itself is served in ranges. Its entry as JSON must not be saved under the name of a picture or an archive.
        let extension = if headers.contains_key(header::ACCEPT_RANGES) { "" } else { ".json" };
        let filename =
            self.filename.or_else(|| Some(format!("{}{extension}", last_key_segment(&self.uri)?)));
        if let Some(disposition) = filename.as_deref().and_then(disposition) {
            headers.insert(header::CONTENT_DISPOSITION, disposition);
        }
        if self.is_verified {
            headers.insert(CROSS_ORIGIN_RESOURCE_POLICY, HeaderValue::from_static("cross-origin"));
        }
    }
}

/// What follows the last slash of the requested key, or without one its last colon.
fn last_key_segment(uri: &Uri) -> Option<String> {
    let (key, _) = key::key_and_query(uri, &["raw", "consistency"]).ok()?;
    let separator = if key.as_str().contains('/') { '/' } else { ':' };
    key.as_str().rsplit(separator).find(|part| !part.is_empty()).map(str::to_owned)
}

/// Whether a character can't be part of a file's name.
pub(crate) fn is_forbidden_in_filename(character: char) -> bool {
    character.is_control() || matches!(character, '/' | '\\')
}

/// `Content-Disposition` by RFC 6266: the name in ASCII, which is all that curl reads, and in UTF-8 where that differs.
fn disposition(filename: &str) -> Option<HeaderValue> {
    let name = filename.replace(is_forbidden_in_filename, "_");
    let ascii = name.replace(
        |character: char| !character.is_ascii() || matches!(character, '"' | '%' | ';'),
        "_",
    );
    let exact = if ascii == name {
        String::new()
    } else {
        format!("; filename*=UTF-8''{}", utf8_percent_encode(&name, ENCODED))
    };
    HeaderValue::try_from(format!("inline; filename=\"{ascii}\"{exact}")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn legacy_url_matches_after_browser_encodes_its_apostrophe() {
        assert!(
            candidate_encodings("/a%27/?prefix=o%27brien")
                .contains(&"/a%27/?prefix=o'brien".to_owned())
        );
    }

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
