//! `Value`: the bytes of a value, and its media type if it has one.

use std::{fmt, ops::Deref, sync::Arc};

use bytes::Bytes;

use crate::{json::check_json, limits::MEDIA_TYPE_BYTES_MAX};

/// What a value's bytes are, as HTTP names it. Cheap to clone.
#[derive(Clone, PartialEq, Eq)]
pub struct MediaType(Arc<str>);

/// The text is not a media type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a media type has 1 to {MEDIA_TYPE_BYTES_MAX} visible ASCII characters, such as image/png")]
pub struct MediaTypeError;

impl MediaType {
    /// The type of values that are JSON.
    pub const JSON: &str = "application/json";

    /// Checks a text and makes it a media type. Spaces may stand between its parameters; JSON has none that mean anything, and loses them.
    ///
    /// # Errors
    /// It is empty, too long, or holds something else than visible ASCII characters.
    pub fn new(text: &str) -> Result<Self, MediaTypeError> {
        let is_visible = text.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ');
        let is_well_formed = !text.is_empty()
            && text.len() <= MEDIA_TYPE_BYTES_MAX
            && text.trim_ascii() == text
            && text.contains('/');
        if !is_visible || !is_well_formed {
            return Err(MediaTypeError);
        }
        let essence = text.split(';').next().unwrap_or_default().trim_ascii();
        Ok(if essence.eq_ignore_ascii_case(Self::JSON) { Self::json() } else { Self(text.into()) })
    }

    /// The type of a value that is JSON.
    #[must_use]
    pub fn json() -> Self {
        Self(Self::JSON.into())
    }

    /// Whether the value is one JSON document, which is shown as such.
    #[must_use]
    pub fn is_json(&self) -> bool {
        &*self.0 == Self::JSON
    }

    /// The type as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for MediaType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.0, f)
    }
}

/// What is stored under a key. Its parts can be read and not changed, so a value of the type JSON is a document that all clients can
/// read: answers embed it as it is.
///
/// ```compile_fail,E0594
/// let mut value = kvstore_types::Value::from("{");
/// value.media_type = Some(kvstore_types::MediaType::json());
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Value(ValueParts);

/// The parts of a [`Value`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ValueParts {
    /// The bytes.
    pub bytes: Bytes,
    /// What they are; `None` for text and for bytes without a type.
    pub media_type: Option<MediaType>,
}

impl Value {
    /// Bytes of some type as a value.
    ///
    /// # Errors
    /// The type is JSON, and some client could not read them.
    pub fn new(bytes: impl Into<Bytes>, media_type: Option<MediaType>) -> Result<Self, String> {
        let bytes = bytes.into();
        if media_type.as_ref().is_some_and(MediaType::is_json) {
            check_json(std::str::from_utf8(&bytes).map_err(|_| "it is not UTF-8")?)?;
        }
        Ok(Self::from_stored(bytes, media_type))
    }

    /// A JSON document as a value.
    ///
    /// # Errors
    /// Says what some client could not read.
    pub fn json(text: &str) -> Result<Self, String> {
        check_json(text).map(|()| {
            Self::from_stored(Bytes::copy_from_slice(text.as_bytes()), Some(MediaType::json()))
        })
    }

    /// A value that was checked before it was stored. For backends alone, as the test `tidy` checks.
    #[must_use]
    pub const fn from_stored(bytes: Bytes, media_type: Option<MediaType>) -> Self {
        Self(ValueParts { bytes, media_type })
    }

    /// Takes it apart.
    #[must_use]
    pub fn into_parts(self) -> ValueParts {
        self.0
    }

    /// The same value, whose bytes keep something alive, such as their share of a memory budget.
    #[must_use]
    pub fn keeping(self, kept: impl Send + 'static) -> Self {
        Self::from_stored(keep_alive(self.0.bytes, kept), self.0.media_type)
    }

    /// Bytes of the value alone.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }
}

impl<T: Into<Bytes>> From<T> for Value {
    fn from(bytes: T) -> Self {
        Self::from_stored(bytes.into(), None)
    }
}

impl Deref for Value {
    type Target = ValueParts;

    fn deref(&self) -> &ValueParts {
        &self.0
    }
}

/// Bytes that keep something alive: it is dropped with the last handle to them, be it one in a socket's write queue.
#[must_use]
pub fn keep_alive(bytes: impl AsRef<[u8]> + Send + 'static, kept: impl Send + 'static) -> Bytes {
    struct GuardedBytes<B, K>(B, K);

    impl<B: AsRef<[u8]>, K> AsRef<[u8]> for GuardedBytes<B, K> {
        fn as_ref(&self) -> &[u8] {
            self.0.as_ref()
        }
    }

    Bytes::from_owner(GuardedBytes(bytes, kept))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_json_cannot_have_json_media_type() {
        for bytes in [&b"{"[..], b"\"\xff\"", br#"{"a":1,"a":2}"#] {
            assert!(Value::new(bytes, Some(MediaType::json())).is_err(), "{bytes:?}");
            assert!(Value::new(bytes, MediaType::new("text/plain").ok()).is_ok(), "{bytes:?}");
        }
        assert_eq!(Value::new("[1]", Some(MediaType::json())), Value::json("[1]"));
    }

    #[test]
    fn media_type_must_be_a_valid_header_value() {
        for text in ["image/png", "text/html; charset=utf-8", "application/vnd.a+json"] {
            assert_eq!(
                MediaType::new(text).map(|media| media.as_str().to_owned()),
                Ok(text.to_owned())
            );
        }
        assert_eq!(MediaType::new("Application/JSON ; charset=utf-8"), Ok(MediaType::json()));
        let long = format!("a/{}", "b".repeat(MEDIA_TYPE_BYTES_MAX));
        for text in ["", "png", " a/b", "a/b\r\nX: y", "a/é", "a/\u{7f}", &long] {
            assert_eq!(MediaType::new(text), Err(MediaTypeError), "{text:?} was taken");
        }
    }
}
