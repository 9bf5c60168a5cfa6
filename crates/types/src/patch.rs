//! `Patch`: a change of what is stored under a key. The new value is computed where writes are ordered, by [`evaluate`](crate::evaluate).

use crate::{
    Header, MediaType, Timestamp, Ttl, Value, limits::INLINE_VALUE_BYTES_MAX, merge_patch::merge,
};

/// A change of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Patch {
    /// What happens to the value.
    pub edit: Edit,
    /// What happens to the expiry.
    pub expiry: Expiry,
    /// Bytes of the new value, at most.
    pub value_bytes_max: usize,
}

/// A change of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Edit {
    /// The value stays.
    Keep,
    /// Add this to a whole number, in JSON or as a text; an absent key counts as 0.
    Increment(i64),
    /// The same, where an entry that it makes expires by itself.
    IncrementFor {
        /// Added to the number.
        by: i64,
        /// When the entry expires, if it was absent.
        initial_ttl: Ttl,
    },
    /// Change members of a JSON value (RFC 7396). The text is a JSON object.
    Merge(String),
}

/// When an entry expires after a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    /// When it did before.
    Keep,
    /// After this long, or never.
    Set(Option<Ttl>),
}

/// What a put without a time to live does.
impl Default for Expiry {
    fn default() -> Self {
        Self::Set(None)
    }
}

impl Edit {
    /// What is added, of an increment.
    #[must_use]
    pub const fn increment(&self) -> Option<i64> {
        match self {
            Self::Increment(by) | Self::IncrementFor { by, .. } => Some(*by),
            Self::Keep | Self::Merge(_) => None,
        }
    }
}

/// Why a patch can't be made of what is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    /// The key is absent, and there is nothing to change.
    #[error("the key does not exist")]
    Absent,
    /// The value has another type.
    #[error("the value is not JSON; store it with the type application/json first")]
    NotJson,
    /// It can't be counted.
    #[error("the value is not a whole number of 64 bits")]
    NotInteger,
    /// The sum does not fit into 64 bits.
    #[error("the sum is no integer of 64 bits")]
    SumTooLarge,
    /// The new value is over the limit.
    #[error("the new value has {bytes} bytes")]
    TooLarge {
        /// Its size.
        bytes: usize,
    },
}

impl Patch {
    /// The new value, of the one that is there.
    pub(crate) fn apply(&self, current: Option<Value>) -> Result<Value, Unfit> {
        let json = |text: String| Value::from_stored(text.into(), Some(MediaType::json()));
        let value = match (&self.edit, current) {
            (Edit::Increment(by) | Edit::IncrementFor { by, .. }, None) => json(by.to_string()),
            (_, None) => return Err(Unfit::Absent),
            (Edit::Keep, Some(current)) => current,
            (Edit::Increment(by) | Edit::IncrementFor { by, .. }, Some(current)) => {
                let sum = parse_integer(&current)
                    .ok_or(Unfit::NotInteger)?
                    .checked_add(*by)
                    .ok_or(Unfit::SumTooLarge)?;
                Value::from_stored(sum.to_string().into(), current.into_parts().media_type)
            }
            (Edit::Merge(patch), Some(current)) => json(merge(Some(json_text(&current)?), patch)),
        };
        if value.len() > self.value_bytes_max {
            return Err(Unfit::TooLarge { bytes: value.len() });
        }
        Ok(value)
    }

    pub(crate) fn expires_at(
        &self,
        stamp: Timestamp,
        before: Option<&Header>,
    ) -> Option<Timestamp> {
        let expiry_for = |ttl: Ttl| ttl.expires_at(stamp);
        match (&self.edit, self.expiry, before) {
            (Edit::IncrementFor { initial_ttl, .. }, _, None) => Some(expiry_for(*initial_ttl)),
            (_, Expiry::Keep, _) => before.and_then(|header| header.expires_at),
            (_, Expiry::Set(ttl), _) => ttl.map(expiry_for),
        }
    }

    /// Memory for the parts of a large document and for the new one, while this is computed of a value of so many bytes.
    #[must_use]
    pub fn memory_bytes(&self, value_len: u64) -> u64 {
        let Edit::Merge(patch) = &self.edit else { return 0 };
        let bytes = value_len + patch.len() as u64;
        if bytes <= INLINE_VALUE_BYTES_MAX as u64 { 0 } else { bytes * 2 }
    }
}

fn json_text(value: &Value) -> Result<&str, Unfit> {
    let text = value
        .media_type
        .as_ref()
        .filter(|media_type| media_type.is_json())
        .and_then(|_| std::str::from_utf8(&value.bytes).ok());
    text.ok_or(Unfit::NotJson)
}

/// The number that a value is. A text must be written as a sum would be: `007` and `+49` name something else.
fn parse_integer(value: &Value) -> Option<i64> {
    let text = std::str::from_utf8(&value.bytes).ok()?.trim_ascii();
    let number: i64 = text.parse().ok()?;
    let is_json = value.media_type.as_ref().is_some_and(MediaType::is_json);
    (is_json || number.to_string() == text).then_some(number)
}
