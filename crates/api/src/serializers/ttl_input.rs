//! Parses the `ttl` field of puts and patches.

use std::fmt;

use kvstore_types::{Expiry, Ttl, limits::TTL_SECONDS_MAX};
use serde::{
    Deserialize, Deserializer,
    de::{Unexpected, Visitor},
};
use serde_json::value::RawValue;

use super::json;
use crate::problem::ValidationErrors;

/// The `ttl` value that leaves the current expiry unchanged.
pub(crate) const KEEP: &str = "keep";

/// The `ttl` field: a number of seconds, `"keep"` to retain the current expiry, or null to remove
/// it.
#[derive(Clone, Copy)]
pub(crate) enum TtlInput {
    Seconds(u64),
    Keep,
    Never,
}

impl<'de> Deserialize<'de> for TtlInput {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TtlVisitor)
    }
}

struct TtlVisitor;

impl Visitor<'_> for TtlVisitor {
    type Value = TtlInput;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("seconds, \"keep\" or null")
    }

    fn visit_u64<E>(self, seconds: u64) -> Result<TtlInput, E> {
        Ok(TtlInput::Seconds(seconds))
    }

    fn visit_unit<E>(self) -> Result<TtlInput, E> {
        Ok(TtlInput::Never)
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<TtlInput, E> {
        if text == KEEP {
            Ok(TtlInput::Keep)
        } else {
            Err(E::invalid_value(Unexpected::Str(text), &self))
        }
    }
}

impl TtlInput {
    /// Parses the field, or records a validation error if it has the wrong type.
    pub(crate) fn read(raw: &RawValue, at: &str, errors: &mut ValidationErrors) -> Option<Self> {
        let expected = format!("an integer number of seconds from 1 to {TTL_SECONDS_MAX}");
        json::field(raw, || json::pointer(at, "ttl"), &expected, errors)
    }

    /// Returns the expiry for a put. If `ttl` is omitted, the value does not expire. Null is an
    /// error here, so a caller that accepts it must pass `None` instead.
    pub(crate) fn expiry_for_put(
        ttl: Option<Self>,
        at: impl Fn() -> String,
        errors: &mut ValidationErrors,
    ) -> Expiry {
        match ttl {
            None => Expiry::default(),
            Some(Self::Keep) => Expiry::Keep,
            Some(Self::Seconds(seconds)) => expiry_after(seconds, at, errors),
            Some(Self::Never) => {
                errors.push(
                    json::pointer(&at(), "ttl"),
                    "must be an integer number of seconds or \"keep\"; omit it if the value \
                     should not expire",
                );
                Expiry::default()
            }
        }
    }

    /// Returns the expiry for a patch. If `ttl` is omitted, the expiry is unchanged.
    pub(crate) fn expiry_for_patch(
        ttl: Option<Self>,
        at: impl Fn() -> String,
        errors: &mut ValidationErrors,
    ) -> Expiry {
        match ttl {
            None => Expiry::Keep,
            Some(Self::Never) => Expiry::Set(None),
            Some(Self::Seconds(seconds)) => expiry_after(seconds, at, errors),
            Some(Self::Keep) => {
                errors.push(
                    json::pointer(&at(), "ttl"),
                    "must be an integer number of seconds or null; omit it to keep the current \
                     expiry",
                );
                Expiry::Keep
            }
        }
    }
}

fn expiry_after(seconds: u64, at: impl Fn() -> String, errors: &mut ValidationErrors) -> Expiry {
    let ttl =
        json::ok_or_record(Ttl::from_seconds(seconds), || json::pointer(&at(), "ttl"), errors);
    Expiry::Set(ttl)
}
