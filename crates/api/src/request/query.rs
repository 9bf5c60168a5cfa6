//! Query parameters: strictly decoded, each at most once, and none that the operation does not know.

use std::borrow::Cow;

use crate::problem::{Kind, Problem};

/// The parameters of a request.
#[derive(Debug, Default)]
pub(crate) struct Query<'a>(Vec<(Cow<'a, str>, Cow<'a, str>)>);

/// Whether the query names a key, so that `/kv/` is about that one.
pub(crate) fn has_key_parameter(query: Option<&str>) -> bool {
    query
        .is_some_and(|query| query.split('&').any(|pair| pair == "key" || pair.starts_with("key=")))
}

impl<'a> Query<'a> {
    /// Decodes a query string.
    ///
    /// # Errors
    /// Bad percent-encoding, a parameter that is not in `known`, or one that occurs twice.
    pub(crate) fn parse(query: Option<&'a str>, known: &[&str]) -> Result<Self, Problem> {
        let mut parameters = Vec::new();
        for pair in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = decode(name)?;
            if !known.contains(&&*name) {
                let truncated_name = truncate(&name);
                let supported = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
                return Err(bad_query(format!(
                    "The parameter {truncated_name:?} is not known here; this operation takes: {supported}."
                )));
            }
            if parameters.iter().any(|(earlier, _): &(Cow<'_, str>, _)| *earlier == name) {
                return Err(bad_query(format!("The parameter {name:?} occurs twice.")));
            }
            parameters.push((name, decode(value)?));
        }
        Ok(Self(parameters))
    }

    /// The value of a parameter.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| &**value)
    }

    /// The value of a parameter; an empty one counts as left out, as HTML forms send it.
    pub(crate) fn non_empty(&self, name: &str) -> Option<&str> {
        self.get(name).filter(|value| !value.is_empty())
    }

    /// A parameter that is `true` or `false`; absent is `false`.
    ///
    /// # Errors
    /// It is anything else.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, Problem> {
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

/// What a message repeats of a text that a client sent.
fn truncate(text: &str) -> String {
    text.chars().take(64).collect()
}

/// A query problem.
pub(crate) fn bad_query(detail: String) -> Problem {
    Problem::new(Kind::BadQuery, detail)
}

/// One percent-decoding. A plus is a space, as every form encoder writes it; a plus sign itself is `%2B`.
fn decode(text: &str) -> Result<Cow<'_, str>, Problem> {
    let spaced =
        if text.contains('+') { Cow::Owned(text.replace('+', " ")) } else { Cow::Borrowed(text) };
    let decoded = match spaced {
        Cow::Borrowed(text) => percent_decode(text),
        Cow::Owned(text) => percent_decode(&text).map(|bytes| Cow::Owned(bytes.into_owned())),
    }
    .map_err(|detail| bad_query(detail.to_owned()))?;
    match decoded {
        Cow::Borrowed(bytes) => std::str::from_utf8(bytes).map(Cow::Borrowed).ok(),
        Cow::Owned(bytes) => String::from_utf8(bytes).map(Cow::Owned).ok(),
    }
    .ok_or_else(|| bad_query("The query is not valid UTF-8 once percent-decoded.".to_owned()))
}

/// Decodes `%xx` once; unlike the crate's own decoder it refuses a `%` that two hexadecimal digits do not follow.
pub(crate) fn percent_decode(text: &str) -> Result<Cow<'_, [u8]>, &'static str> {
    let bytes = text.as_bytes();
    if !bytes.contains(&b'%') {
        return Ok(Cow::Borrowed(bytes));
    }
    let mut parts = bytes.split(|byte| *byte == b'%');
    parts.next();
    let all_valid = parts.all(|part| matches!(part, [high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit()));
    if !all_valid {
        return Err("A % is not followed by two hexadecimal digits; send a percent sign as %25.");
    }
    Ok(percent_encoding::percent_decode(bytes).into())
}
