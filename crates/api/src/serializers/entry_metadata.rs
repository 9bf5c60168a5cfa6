//! Reads the metadata of an entry that a client has read and now writes back, in a PUT request or a
//! batch. The server assigns versions, revisions and write times itself, so only `expires_at` has
//! an effect.

use kvstore_types::{Expiry, Timestamp, Ttl};
use serde::{Deserialize, Deserializer, de::Error as _};
use serde_json::value::RawValue;

use super::{
    json::{self, JsonString},
    ttl_input::TtlInput,
};
use crate::{problem::ValidationErrors, time::parse_time};

/// The metadata fields of a request body or batch item.
#[derive(Default)]
pub(crate) struct EntryMetadata {
    /// The name of the first metadata field that is present, for error messages.
    pub(crate) first_field: Option<&'static str>,
    expires_at: Option<Timestamp>,
}

impl EntryMetadata {
    pub(crate) const FIELDS: [&'static str; 5] =
        ["version", "revision", "created_at", "updated_at", "expires_at"];

    /// Reads the fields, which are in the order of [`Self::FIELDS`], and records an error for each
    /// invalid one. `at` is the JSON pointer to their object. All fields except `expires_at` are
    /// only validated.
    pub(crate) fn read(
        at: &str,
        fields: [Option<&RawValue>; 5],
        errors: &mut ValidationErrors,
    ) -> Self {
        let [version, revision, created_at, updated_at, expires_at] = fields;
        json::optional_field::<u64>(version, at, "version", "a non-negative integer", errors);
        json::optional_field::<u64>(revision, at, "revision", "a non-negative integer", errors);

        // An entry that is written back always has a version. If a client sends only a revision, it
        // must have meant that revision as a precondition. Ignoring the revision would lose another
        // client's update.
        if revision.is_some() && version.is_none() {
            errors.push(
                json::pointer(at, "revision"),
                "this field is not a precondition; send the revision in the If-Match header, or \
                 as if_match in a batch",
            );
        }

        read_time(created_at, at, "created_at", errors);
        read_time(updated_at, at, "updated_at", errors);
        let expires_at = read_expires_at(expires_at, at, errors);

        let first_field =
            Self::FIELDS.into_iter().zip(fields).find_map(|(name, raw)| raw.map(|_| name));
        Self { first_field, expires_at }
    }

    /// Deserializes `expires_at` directly, so that a batch of expiring values does not need the
    /// slower, field-by-field second pass. If this fails, the second pass calls [`Self::read`],
    /// which reports a detailed error.
    pub(crate) fn from_expires_at<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Self, D::Error> {
        let JsonString(text) = JsonString::deserialize(deserializer)?;
        let time = parse_time(&text).filter(|time| *time > Timestamp::ZERO);
        let time = time.ok_or_else(|| D::Error::custom("invalid expiry time"))?;
        Ok(Self { first_field: Some("expires_at"), expires_at: Some(time) })
    }

    /// Returns the expiry for a put. `ttl` takes precedence over `expires_at`. Responses never
    /// contain `ttl`, so a client that sends both must have added `ttl` on purpose.
    pub(crate) fn expiry_for_put(
        &self,
        ttl: Option<TtlInput>,
        at: impl Fn() -> String,
        errors: &mut ValidationErrors,
    ) -> Expiry {
        if ttl.is_none()
            && let Some(deadline) = self.expires_at
        {
            return Expiry::Set(Some(Ttl::until(deadline)));
        }
        TtlInput::expiry_for_put(ttl, at, errors)
    }
}

/// Reads an `expires_at` field. Null is the same as a missing field.
pub(super) fn read_expires_at(
    raw: Option<&RawValue>,
    at: &str,
    errors: &mut ValidationErrors,
) -> Option<Timestamp> {
    let expires_at = read_time(raw.filter(|raw| raw.get() != "null"), at, "expires_at", errors);

    // Some languages serialize an unset time as the year 1 or 1970, which would delete the key.
    if expires_at.is_some_and(|time| time <= Timestamp::ZERO) {
        errors.push(
            json::pointer(at, "expires_at"),
            "must be later than 1970-01-01; omit it or send null if the value should not expire",
        );
    }
    expires_at
}

fn read_time(
    raw: Option<&RawValue>,
    at: &str,
    name: &str,
    errors: &mut ValidationErrors,
) -> Option<Timestamp> {
    let text = serde_json::from_str(raw?.get()).ok();
    let time = text.and_then(|JsonString(text)| parse_time(&text));
    if time.is_none() {
        errors.push(
            json::pointer(at, name),
            "must be a timestamp such as 2026-11-22T21:00:00.000000Z",
        );
    }
    time
}
