//! Defines `Value`, which consists of bytes and an optional media type.

use std::{fmt, ops::Deref, sync::Arc};

use bytes::Bytes;

use crate::{json::check_json, limits::MEDIA_TYPE_BYTES_MAX};

/// The media type of a value, as in an HTTP `Content-Type` header. It is cheap to clone.
#[derive(Clone, PartialEq, Eq)]
pub struct MediaType(
    /// `None` means JSON, which is by far the most common type and therefore needs no allocation.
    Option<Arc<String>>,
);

/// The error returned when a string is not a valid media type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "a media type must have 1 to {MEDIA_TYPE_BYTES_MAX} visible ASCII characters, such as \
     image/png"
)]
pub struct MediaTypeError;

impl MediaType {
    /// The media type of JSON values.
    pub const JSON: &str = "application/json";

    /// Validates `text` and creates a media type. Spaces are allowed between parameters. Parameters
    /// of `application/json` are dropped, because they have no meaning.
    ///
    /// # Errors
    /// Fails if `text` is empty or too long, has no slash, has surrounding spaces, or contains
    /// anything other than spaces and visible ASCII characters.
    pub fn new(text: &str) -> Result<Self, MediaTypeError> {
        let is_visible = text.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ');
        let is_well_formed = !text.is_empty()
            && text.len() <= MEDIA_TYPE_BYTES_MAX
            && text.trim_ascii() == text
            && text.contains('/');
        if !is_visible || !is_well_formed {
            return Err(MediaTypeError);
        }

        let without_parameters = text.split(';').next().unwrap_or_default().trim_ascii();
        if without_parameters.eq_ignore_ascii_case(Self::JSON) {
            return Ok(Self::json());
        }
        Ok(Self(Some(Arc::new(text.into()))))
    }

    /// Returns the media type of JSON values.
    #[must_use]
    pub fn json() -> Self {
        Self(None)
    }

    /// Returns whether this is the JSON media type. Responses embed values of this type as JSON.
    #[must_use]
    pub fn is_json(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the media type as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_deref().map_or(Self::JSON, String::as_str)
    }
}

impl fmt::Debug for MediaType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

/// The data stored under a key. A value is immutable, which guarantees that a value with the JSON
/// media type is a document that all clients can parse. Responses can therefore embed it verbatim.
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
    /// The content of the value.
    pub bytes: Bytes,
    /// The media type, or `None` for plain strings and untyped bytes.
    pub media_type: Option<MediaType>,
}

impl Value {
    /// Creates a value with an optional media type.
    ///
    /// # Errors
    /// Fails if the media type is JSON and the bytes are not a document that all clients can parse.
    pub fn new(bytes: impl Into<Bytes>, media_type: Option<MediaType>) -> Result<Self, String> {
        let bytes = bytes.into();
        if media_type.as_ref().is_some_and(MediaType::is_json) {
            check_json(std::str::from_utf8(&bytes).map_err(|_| "it is not UTF-8")?)?;
        }
        Ok(Self::from_stored(bytes, media_type))
    }

    /// Creates a JSON value.
    ///
    /// # Errors
    /// Returns a description of the problem if `text` is not a document that all clients can parse.
    pub fn json(text: &str) -> Result<Self, String> {
        check_json(text).map(|()| {
            Self::from_stored(Bytes::copy_from_slice(text.as_bytes()), Some(MediaType::json()))
        })
    }

    /// Creates a value without validation, for data that was validated before it was stored. Only
    /// backends may call this, which the `tidy` test enforces.
    #[must_use]
    pub const fn from_stored(bytes: Bytes, media_type: Option<MediaType>) -> Self {
        Self(ValueParts { bytes, media_type })
    }

    /// Splits the value into its bytes and media type.
    #[must_use]
    pub fn into_parts(self) -> ValueParts {
        self.0
    }

    /// Attaches `kept`, such as a memory reservation, to the value's bytes so that it is dropped
    /// together with them.
    #[must_use]
    pub fn keeping(self, kept: impl Send + 'static) -> Self {
        Self::from_stored(keep_alive(self.0.bytes, kept), self.0.media_type)
    }

    /// Returns the length in bytes, excluding the media type.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns whether the value has no bytes.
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

/// Wraps `bytes` so that `kept` is dropped together with the last reference to them, even if that
/// reference is in a socket's write queue.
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
            assert_eq!(MediaType::new(text), Err(MediaTypeError), "{text:?} was accepted");
        }
    }
}
