//! Defines `IdempotencyKey` and `RequestHash`, which together identify a retry of a write.

use crate::limits::IDEMPOTENCY_KEY_CHARS_MAX;

/// A key that a client sends with a write and with every retry of that write. It consists of 1 to
/// 255 visible ASCII characters.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct IdempotencyKey(Box<str>);

/// The error returned when a string is not a valid idempotency key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an idempotency key must have 1 to {IDEMPOTENCY_KEY_CHARS_MAX} visible ASCII characters")]
pub struct IdempotencyKeyError;

impl IdempotencyKey {
    /// Validates `text` and creates an idempotency key.
    ///
    /// # Errors
    /// Fails if `text` is empty, is too long, or contains a character that is not visible ASCII.
    pub fn new(text: &str) -> Result<Self, IdempotencyKeyError> {
        let has_valid_length = (1..=IDEMPOTENCY_KEY_CHARS_MAX).contains(&text.len());
        if has_valid_length && text.bytes().all(|byte| byte.is_ascii_graphic()) {
            Ok(Self(text.into()))
        } else {
            Err(IdempotencyKeyError)
        }
    }

    /// Returns the key as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A BLAKE3 hash of a request. It covers the parsed mutations, so requests that differ only in the
/// formatting of their JSON bodies have the same hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestHash(pub [u8; 32]);
