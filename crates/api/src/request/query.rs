//! Parses query strings strictly. Malformed, repeated and unknown parameters are rejected.
//!
//! Every route accepts two common parameters: `_`, which clients add to bypass caches, and
//! `format=json`, which clients of Django REST framework send.

use std::borrow::Cow;

use crate::problem::{ApiProblem, ProblemKind};

/// The maximum number of characters of client input that an error message quotes.
const QUOTED_CHARS_MAX: usize = 64;

/// The decoded query parameters of a request.
#[derive(Debug, Default)]
pub(crate) struct Query<'a> {
    parameters: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    /// Whether the query contains `format=json`, which takes precedence over `Accept`.
    pub(crate) requests_json: bool,
}

/// Returns whether the query has a `key` parameter, which makes a request to `/kv/` a single-key
/// request.
pub(crate) fn has_key_parameter(query: Option<&str>) -> bool {
    query
        .is_some_and(|query| query.split('&').any(|pair| pair == "key" || pair.starts_with("key=")))
}

/// Removes the common parameters from the end of a path and query.
pub(crate) fn trim_common_parameters(target: &str) -> &str {
    let Some((_, query)) = target.split_once('?') else { return target };

    let common_pairs = query
        .rsplit('&')
        .take_while(|pair| matches!(*pair, "_" | "format=json") || pair.starts_with("_="));
    // Each parameter is preceded by one separator.
    let common_len: usize = common_pairs.map(|pair| pair.len() + 1).sum();
    target.get(..target.len() - common_len).unwrap_or(target)
}

impl<'a> Query<'a> {
    /// Decodes a query string.
    ///
    /// # Errors
    /// Fails if the percent-encoding is invalid, or if a parameter is repeated or is not in
    /// `known`.
    pub(crate) fn parse(query: Option<&'a str>, known: &[&str]) -> Result<Self, ApiProblem> {
        let mut parsed = Self::default();
        for pair in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = decode(name)?;
            match &*name {
                "_" => {}
                "format" => parsed.set_format(value)?,
                _ => parsed.add_parameter(name, value, known)?,
            }
        }

        Ok(parsed)
    }

    fn set_format(&mut self, encoded_value: &str) -> Result<(), ApiProblem> {
        if decode(encoded_value)? != "json" {
            return Err(bad_query("`format` must be `json` or omitted.".to_owned()));
        }
        self.requests_json = true;
        Ok(())
    }

    fn add_parameter(
        &mut self,
        name: Cow<'a, str>,
        encoded_value: &'a str,
        known: &[&str],
    ) -> Result<(), ApiProblem> {
        if !known.contains(&&*name) {
            return Err(unknown_parameter(&name, known));
        }
        if self.get(&name).is_some() {
            return Err(bad_query(format!("The parameter {name:?} is repeated.")));
        }

        self.parameters.push((name, decode(encoded_value)?));
        Ok(())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(known, _)| known == name).map(|(_, value)| &**value)
    }

    /// Returns a parameter's value unless it is empty, because HTML forms send unset fields as
    /// empty strings.
    pub(crate) fn non_empty(&self, name: &str) -> Option<&str> {
        self.get(name).filter(|value| !value.is_empty())
    }

    /// Parses a Boolean parameter, which defaults to `false`.
    ///
    /// # Errors
    /// Fails if the value is neither `true` nor `false`.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, ApiProblem> {
        match self.get(name) {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(other) => Err(bad_query(format!(
                "`{name}` must be `true` or `false`; got {:?}.",
                truncate(other)
            ))),
        }
    }
}

/// Truncates client input so that it can be quoted in an error message.
fn truncate(text: &str) -> String {
    text.chars().take(QUOTED_CHARS_MAX).collect()
}

fn unknown_parameter(name: &str, known: &[&str]) -> ApiProblem {
    let name = truncate(name);
    let supported = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
    bad_query(format!("Unknown parameter {name:?}. Supported parameters: {supported}."))
}

/// Creates the problem for an invalid query parameter.
pub(crate) fn bad_query(detail: String) -> ApiProblem {
    ApiProblem::new(ProblemKind::BadQuery, detail)
}

/// Percent-decodes `text` once. As in HTML forms, `+` means a space, so a literal plus sign must be
/// sent as `%2B`.
fn decode(text: &str) -> Result<Cow<'_, str>, ApiProblem> {
    let decoded = if text.contains('+') {
        let spaced = text.replace('+', " ");
        percent_decode(&spaced).map(|bytes| Cow::Owned(bytes.into_owned()))
    } else {
        percent_decode(text)
    };
    let decoded = decoded.map_err(|detail| bad_query(detail.to_owned()))?;

    let utf8 = match decoded {
        Cow::Borrowed(bytes) => std::str::from_utf8(bytes).map(Cow::Borrowed).ok(),
        Cow::Owned(bytes) => String::from_utf8(bytes).map(Cow::Owned).ok(),
    };
    utf8.ok_or_else(|| bad_query("The query is not valid UTF-8 after percent-decoding.".to_owned()))
}

/// Decodes `%xx` sequences once. Unlike the `percent_encoding` crate, this rejects a `%` that is
/// not followed by two hexadecimal digits.
pub(crate) fn percent_decode(text: &str) -> Result<Cow<'_, [u8]>, &'static str> {
    let bytes = text.as_bytes();
    if !bytes.contains(&b'%') {
        return Ok(Cow::Borrowed(bytes));
    }

    // Every part except the first follows a percent sign.
    let mut after_percent_signs = bytes.split(|byte| *byte == b'%').skip(1);
    if !after_percent_signs.all(starts_with_two_hex_digits) {
        return Err(
            "A % must be followed by two hexadecimal digits. Send a literal percent sign as %25.",
        );
    }

    Ok(percent_encoding::percent_decode(bytes).into())
}

const fn starts_with_two_hex_digits(bytes: &[u8]) -> bool {
    matches!(bytes, [high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit())
}
