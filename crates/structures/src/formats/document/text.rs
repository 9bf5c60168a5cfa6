//! Decodes the names and values of a document.
//!
//! They can be any bytes, so `escape::to_text` converts them to text before they are stored, and
//! `escape::to_bytes` reverses that. JSON's own escaping is applied on top.

use std::borrow::Cow;

use kvstore_types::escape;

/// The name or the value of a field, in its stored form.
#[derive(Clone, Copy)]
pub(crate) enum FieldText<'a> {
    Name(&'a [u8]),
    Value(&'a [u8]),
}

impl<'a> FieldText<'a> {
    /// Returns the bytes that a client sees. They are borrowed unless they contain escapes.
    pub(crate) fn bytes(self) -> Cow<'a, [u8]> {
        let text = match self {
            Self::Name(name) => String::from_utf8_lossy(name),
            Self::Value(json) => match unquote(json) {
                Some(text) => text,
                None => return Cow::Borrowed(json),
            },
        };

        match text {
            Cow::Borrowed(text) if !escape::has_escapes(text) => Cow::Borrowed(text.as_bytes()),
            text => Cow::Owned(escape::to_bytes(&text)),
        }
    }

    /// Returns whether this is a string that the conversion to bytes and back leaves unchanged.
    pub(super) fn is_plain_string(self) -> bool {
        match self {
            Self::Name(name) => survives_round_trip(&String::from_utf8_lossy(name)),
            Self::Value(json) => unquote(json).is_some_and(|text| survives_round_trip(&text)),
        }
    }
}

fn survives_round_trip(text: &str) -> bool {
    escape::to_text(&escape::to_bytes(text)) == text
}

/// Returns the contents of a JSON string, or `None` for any other JSON value.
pub(super) fn unquote(json: &[u8]) -> Option<Cow<'_, str>> {
    let [b'"', inner @ .., b'"'] = json else { return None };
    if inner.contains(&b'\\') {
        serde_json::from_slice(json).ok().map(Cow::Owned)
    } else {
        std::str::from_utf8(inner).ok().map(Cow::Borrowed)
    }
}
