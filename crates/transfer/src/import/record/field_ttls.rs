//! Examines the field TTLs in an append to a hash. A field with a TTL is an array of its name, its
//! value and its deadline in Unix milliseconds.
//!
//! The import sends expired fields too, and the server drops them. If the import removed them from
//! a line, a resumed import would send another request under the same idempotency key.

use kvstore_types::Timestamp;
use serde_json::value::RawValue;

use crate::limits::FIELD_DEADLINE_MILLIS_MAX;

/// Whether the elements of an append are fields with TTLs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FieldTtls {
    Absent,
    Present,
    /// Every element is a field that has expired.
    AllExpired,
}

impl FieldTtls {
    /// Examines the elements of a hash. Fails if a deadline is invalid. The server reports any other
    /// mistake.
    pub(crate) fn of(elements: &RawValue, now: Timestamp) -> Result<Self, String> {
        let Ok(fields) = serde_json::from_str::<Vec<Vec<&RawValue>>>(elements.get()) else {
            return Ok(Self::Absent);
        };

        let mut has_ttls = false;
        let mut expired_count = 0;
        for (index, strings) in fields.iter().enumerate() {
            let deadline = match strings.as_slice() {
                [_name, _value] => continue,
                [_name, _value, deadline] => deadline,
                _ => return Ok(Self::Absent),
            };

            let millis = parse_deadline(deadline).ok_or_else(|| invalid_deadline(index))?;
            has_ttls = true;
            if millis <= now.as_micros() / 1_000 {
                expired_count += 1;
            }
        }

        if !has_ttls {
            return Ok(Self::Absent);
        }
        Ok(if expired_count == fields.len() { Self::AllExpired } else { Self::Present })
    }
}

fn parse_deadline(json: &RawValue) -> Option<i64> {
    let digits: String = serde_json::from_str(json.get()).ok()?;
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    let millis = digits.parse().ok()?;
    // Zero is what some programs write for a field that does not expire.
    (1..=FIELD_DEADLINE_MILLIS_MAX).contains(&millis).then_some(millis)
}

fn invalid_deadline(index: usize) -> String {
    format!(
        "element {index} has an invalid expiry time, which must be a string of Unix milliseconds \
         from \"1\" up to \"{FIELD_DEADLINE_MILLIS_MAX}\""
    )
}
