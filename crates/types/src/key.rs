//! Defines `Key`, a UTF-8 string of 1 to 255 characters that does not contain U+0000.

use smol_str::SmolStr;

use crate::limits::KEY_CHARS_MAX;

/// A validated key that is cheap to clone. Keys are ordered by their UTF-8 bytes, which is the same
/// as ordering by Unicode scalar values.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(
    /// A short key is stored inline, which saves an allocation, and a CPU cache miss in every
    /// comparison. A longer key is reference-counted.
    SmolStr,
);

/// The reason why a string is not a valid key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The key is empty.
    #[error("the key is empty; a key must have 1 to {KEY_CHARS_MAX} characters")]
    Empty,
    /// The key has too many characters.
    #[error("the key has {chars} characters; the limit is {KEY_CHARS_MAX}")]
    TooLong {
        /// The number of characters in the key.
        chars: usize,
    },
    /// The key contains U+0000.
    #[error("the key contains U+0000, which is not allowed")]
    Nul,
    /// The key is not valid UTF-8.
    #[error("the key is not valid UTF-8")]
    NotUtf8,
}

impl Key {
    /// Validates `text` and creates a key.
    ///
    /// # Errors
    /// See [`KeyError`].
    #[inline]
    pub fn new(text: &str) -> Result<Self, KeyError> {
        if text.is_empty() {
            return Err(KeyError::Empty);
        }

        // A string never has more characters than bytes, so short strings do not need to be
        // counted.
        if text.len() > KEY_CHARS_MAX {
            let chars = text.chars().count();
            if chars > KEY_CHARS_MAX {
                return Err(KeyError::TooLong { chars });
            }
        }

        if memchr::memchr(0, text.as_bytes()).is_some() {
            return Err(KeyError::Nul);
        }
        Ok(Self(SmolStr::new(text)))
    }

    /// Validates raw bytes, for example from a file or a URL path, and creates a key.
    ///
    /// # Errors
    /// See [`KeyError`].
    #[inline]
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, KeyError> {
        Self::new(std::str::from_utf8(bytes).map_err(|_| KeyError::NotUtf8)?)
    }

    /// Creates a key from bytes read from storage. Unlike [`Self::from_bytes`], this also accepts
    /// the empty key of the access document.
    ///
    /// # Errors
    /// See [`KeyError`].
    pub fn from_stored(bytes: &[u8]) -> Result<Self, KeyError> {
        if bytes.is_empty() { Ok(Self::of_access_document()) } else { Self::from_bytes(bytes) }
    }

    /// Returns the key of the access document, which contains the store's tokens. This key is the
    /// empty string, so clients cannot address it and no range contains it.
    #[must_use]
    pub fn of_access_document() -> Self {
        Self(SmolStr::default())
    }

    /// Returns whether this is the key of the access document.
    #[must_use]
    pub fn is_of_access_document(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the key as a string.
    #[must_use]
    #[inline]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the key's UTF-8 bytes, which determine its sort order.
    #[must_use]
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

/// Allows map lookups by `&str`.
impl std::borrow::Borrow<str> for Key {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl TryFrom<&str> for Key {
    type Error = KeyError;

    fn try_from(text: &str) -> Result<Self, KeyError> {
        Self::new(text)
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Escape the key so that it cannot inject control characters into a log.
        write!(f, "{:?}", &*self.0)
    }
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0.escape_debug())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn length_is_counted_in_characters() {
        assert!(Key::new(&"é".repeat(255)).is_ok(), "255 two-byte characters are a valid key");
        assert_eq!(Key::new(&"é".repeat(256)), Err(KeyError::TooLong { chars: 256 }));
        assert_eq!(Key::new(""), Err(KeyError::Empty));
        assert_eq!(Key::new("a\0b"), Err(KeyError::Nul));
        assert_eq!(Key::from_bytes(&[0xff]), Err(KeyError::NotUtf8));
    }
}
