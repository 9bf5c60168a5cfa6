//! Defines `Patch`, a modification of a stored entry. [`evaluate`](crate::evaluate()) computes the
//! new value atomically with the write, so no other write can come in between.

use crate::{
    Header, MediaType, Timestamp, Ttl, Value, limits::INLINE_VALUE_BYTES_MAX, merge_patch::merge,
};

/// A modification of an entry's value, its expiry, or both.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Patch {
    /// The change to the value.
    pub edit: Edit,
    /// The change to the expiry.
    pub expiry: Expiry,
    /// The maximum size of the new value.
    pub value_bytes_max: usize,
}

/// A change to a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Edit {
    /// Leaves the value unchanged.
    Keep,
    /// Adds this amount to an integer that is stored as JSON or as a string. A missing key counts
    /// as 0.
    Increment(i64),
    /// Like `Increment`, but also sets a TTL if the increment creates the entry.
    IncrementFor {
        /// The amount to add.
        by: i64,
        /// The TTL to set if the key did not exist.
        initial_ttl: Ttl,
    },
    /// Applies a JSON merge patch (RFC 7396). The string must be a JSON object.
    Merge(String),
}

/// The effect of a write on an entry's expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    /// Keeps the existing expiry.
    Keep,
    /// Sets a new TTL, or clears the expiry if the TTL is `None`.
    Set(Option<Ttl>),
}

/// The default clears the expiry, like a put without a TTL.
impl Default for Expiry {
    fn default() -> Self {
        Self::Set(None)
    }
}

impl Edit {
    /// Returns whether the edit leaves every value unchanged, as an empty merge patch does.
    #[must_use]
    pub fn keeps_value(&self) -> bool {
        match self {
            Self::Keep => true,
            Self::Merge(patch) => patch.chars().filter(|c| !c.is_whitespace()).eq("{}".chars()),
            Self::Increment(_) | Self::IncrementFor { .. } => false,
        }
    }

    /// Returns the amount to add, or `None` if this is not an increment.
    #[must_use]
    pub const fn increment(&self) -> Option<i64> {
        match self {
            Self::Increment(by) | Self::IncrementFor { by, .. } => Some(*by),
            Self::Keep | Self::Merge(_) => None,
        }
    }
}

/// The reason why a patch cannot be applied to the stored value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PatchError {
    /// The key does not exist.
    #[error("the key does not exist")]
    Absent,
    /// A merge patch requires a JSON value, but the value has a different media type.
    #[error("the value is not JSON; store it with the type application/json first")]
    NotJson,
    /// The value to increment is not an integer.
    #[error("the value is not a 64-bit integer")]
    NotInteger,
    /// The result of the increment overflows a signed 64-bit integer.
    #[error("the result would overflow a 64-bit integer")]
    SumTooLarge,
    /// The new value exceeds the size limit.
    #[error("the new value has {bytes} bytes")]
    TooLarge {
        /// The size of the new value.
        bytes: usize,
    },
}

impl Patch {
    /// Computes the new value from the current one.
    ///
    /// # Errors
    /// See [`PatchError`].
    pub fn apply(&self, current: Option<Value>) -> Result<Value, PatchError> {
        let value = match &self.edit {
            Edit::Keep => current.ok_or(PatchError::Absent)?,
            Edit::Increment(by) | Edit::IncrementFor { by, .. } => incremented(current, *by)?,
            Edit::Merge(patch) => {
                let document = current.ok_or(PatchError::Absent)?;
                json_value(merge(Some(json_text(&document)?), patch))
            }
        };

        if value.len() > self.value_bytes_max {
            return Err(PatchError::TooLarge { bytes: value.len() });
        }
        Ok(value)
    }

    /// Returns the entry's expiry time after the patch. `before` is `None` for a missing key.
    pub(crate) fn expires_at(
        &self,
        stamp: Timestamp,
        before: Option<&Header>,
    ) -> Option<Timestamp> {
        let creates_entry = before.is_none();
        if creates_entry && let Edit::IncrementFor { initial_ttl, .. } = &self.edit {
            return Some(initial_ttl.expires_at(stamp));
        }

        match self.expiry {
            Expiry::Keep => before.and_then(|header| header.expires_at),
            Expiry::Set(ttl) => ttl.map(|ttl| ttl.expires_at(stamp)),
        }
    }

    /// Returns whether every TTL in the patch is a duration in whole seconds.
    pub(crate) fn has_whole_seconds(&self) -> bool {
        if let Edit::IncrementFor { initial_ttl, .. } = &self.edit
            && !initial_ttl.is_whole_seconds()
        {
            return false;
        }

        match self.expiry {
            Expiry::Keep => true,
            Expiry::Set(ttl) => ttl.is_none_or(Ttl::is_whole_seconds),
        }
    }

    /// Estimates the memory needed to apply the patch to a value of `value_len` bytes, covering the
    /// old and the new document. Only merge patches of large documents need a significant amount.
    #[must_use]
    pub fn memory_bytes(&self, value_len: u64) -> u64 {
        let Edit::Merge(patch) = &self.edit else { return 0 };
        let bytes = value_len + patch.len() as u64;
        if bytes <= INLINE_VALUE_BYTES_MAX as u64 { 0 } else { bytes * 2 }
    }
}

/// Adds `by` to a counter and keeps its media type. A missing counter starts at 0 and is JSON.
#[inline]
fn incremented(current: Option<Value>, by: i64) -> Result<Value, PatchError> {
    let Some(counter) = current else { return Ok(json_value(by.to_string())) };

    let number = parse_integer(&counter).ok_or(PatchError::NotInteger)?;
    let sum = number.checked_add(by).ok_or(PatchError::SumTooLarge)?;
    Ok(Value::from_stored(sum.to_string().into(), counter.into_parts().media_type))
}

fn json_value(text: String) -> Value {
    Value::from_stored(text.into(), Some(MediaType::json()))
}

fn json_text(value: &Value) -> Result<&str, PatchError> {
    if !value.media_type.as_ref().is_some_and(MediaType::is_json) {
        return Err(PatchError::NotJson);
    }
    std::str::from_utf8(&value.bytes).map_err(|_| PatchError::NotJson)
}

/// Parses a value as an integer. A value that is not JSON must be in canonical form, because
/// strings such as `007` and `+49` are probably identifiers and not counters.
fn parse_integer(value: &Value) -> Option<i64> {
    let text = std::str::from_utf8(&value.bytes).ok()?.trim_ascii();
    let number: i64 = text.parse().ok()?;
    let is_json = value.media_type.as_ref().is_some_and(MediaType::is_json);
    (is_json || number.to_string() == text).then_some(number)
}
