//! Deserialization of `ttl`: when an entry expires, as values and patches say it.

use std::fmt;

use kvstore_types::{Expiry, Ttl, limits::TTL_SECONDS_MAX};
use serde::{
    Deserialize, Deserializer,
    de::{Unexpected, Visitor},
};
use serde_json::value::RawValue;

use super::json;
use crate::problem::Faults;

/// The time to live that leaves the present expiry as it is.
pub(crate) const KEEP: &str = "keep";

/// The member `ttl`: seconds, `"keep"` for the expiry that is there, or null for none.
#[derive(Clone, Copy)]
pub(crate) enum GivenTtl {
    Seconds(u64),
    Keep,
    Never,
}

impl<'de> Deserialize<'de> for GivenTtl {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct SecondsOrKeep;
        impl Visitor<'_> for SecondsOrKeep {
            type Value = GivenTtl;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("seconds, \"keep\" or null")
            }
            fn visit_u64<E>(self, seconds: u64) -> Result<GivenTtl, E> {
                Ok(GivenTtl::Seconds(seconds))
            }
            fn visit_unit<E>(self) -> Result<GivenTtl, E> {
                Ok(GivenTtl::Never)
            }
            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<GivenTtl, E> {
                if text == KEEP {
                    Ok(GivenTtl::Keep)
                } else {
                    Err(E::invalid_value(Unexpected::Str(text), &self))
                }
            }
        }
        deserializer.deserialize_any(SecondsOrKeep)
    }
}

impl GivenTtl {
    /// Reads the member; where it is something else, a fault says what it must be.
    pub(crate) fn read(raw: &RawValue, at: &str, faults: &mut Faults) -> Option<Self> {
        let must = format!("a whole number of seconds from 1 to {TTL_SECONDS_MAX}");
        json::member(raw, || json::pointer(at, "ttl"), &must, faults)
    }

    /// The expiry of a value. Without a time to live it has none.
    pub(crate) fn of_value(
        given: Option<Self>,
        at: impl Fn() -> String,
        faults: &mut Faults,
    ) -> Expiry {
        match given {
            None => Expiry::default(),
            Some(Self::Keep) => Expiry::Keep,
            Some(Self::Seconds(seconds)) => set(seconds, at, faults),
            Some(Self::Never) => {
                faults.push(
                    json::pointer(&at(), "ttl"),
                    "it must be a whole number of seconds or \"keep\"; without it the value does not expire",
                );
                Expiry::default()
            }
        }
    }

    /// The expiry after a patch. Without a time to live it stays.
    pub(crate) fn of_patch(
        given: Option<Self>,
        at: impl Fn() -> String,
        faults: &mut Faults,
    ) -> Expiry {
        match given {
            None => Expiry::Keep,
            Some(Self::Never) => Expiry::Set(None),
            Some(Self::Seconds(seconds)) => set(seconds, at, faults),
            Some(Self::Keep) => {
                faults.push(
                    json::pointer(&at(), "ttl"),
                    "it must be a whole number of seconds, or null; without it the expiry stays",
                );
                Expiry::Keep
            }
        }
    }
}

fn set(seconds: u64, at: impl Fn() -> String, faults: &mut Faults) -> Expiry {
    Expiry::Set(
        Ttl::from_seconds(seconds)
            .map_err(|error| faults.push(json::pointer(&at(), "ttl"), error.to_string()))
            .ok(),
    )
}
