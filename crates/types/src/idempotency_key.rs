//! `IdempotencyKey`, and the hash of the request that it was sent with.

use crate::limits::IDEMPOTENCY_KEY_CHARS_MAX;

/// A key that a client sends with a write and with each repeat of it: 1 to 255 visible ASCII characters.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct IdempotencyKey(Box<str>);

/// The text is not an idempotency key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an idempotency key has 1 to {IDEMPOTENCY_KEY_CHARS_MAX} visible ASCII characters")]
pub struct IdempotencyKeyError;

impl IdempotencyKey {
    /// Checks a text.
    ///
    /// # Errors
    /// It is empty, too long, or holds a character that is not visible ASCII.
    pub fn new(text: &str) -> Result<Self, IdempotencyKeyError> {
        let has_valid_length = (1..=IDEMPOTENCY_KEY_CHARS_MAX).contains(&text.len());
        if has_valid_length && text.bytes().all(|byte| byte.is_ascii_graphic()) {
            Ok(Self(text.into()))
        } else {
            Err(IdempotencyKeyError)
        }
    }

    /// The text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A BLAKE3 hash over the parsed mutations, so that two spellings of one JSON document count as one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestHash(pub [u8; 32]);
