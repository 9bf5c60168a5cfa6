//! Converts a line with an `append` field into a request that adds elements to a collection.

use kvstore_client::{AppendOptions, ImportLine};
use kvstore_types::{
    CollectionKind, Expiry, Key, Timestamp, Ttl, escape, json_error, limits::ELEMENTS_MAX,
    redis_names::is_original_name,
};
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::field_ttls::FieldTtls;
use crate::{append_line::AppendLine, json::RawFields};

/// The request for one line.
#[derive(Debug)]
pub(crate) struct AppendRequest {
    pub(crate) key: Key,
    pub(crate) kind: CollectionKind,
    /// The elements, as one JSON array for each call of the server.
    pub(crate) arrays: Vec<Box<RawValue>>,
    pub(crate) options: AppendOptions,
    /// Whether the collection has expired, in which case the request is not sent.
    pub(crate) has_expired: bool,
    pub(crate) field_ttls: FieldTtls,
}

impl AppendRequest {
    /// Returns whether the request replaces the key with nothing, as an export does before it reads
    /// a changed collection again.
    pub(crate) fn is_deletion(&self) -> bool {
        self.options.replace && matches!(self.arrays.as_slice(), [array] if array.get() == "[]")
    }

    /// Returns a request that deletes the key, by replacing it with a list that has no elements.
    pub(crate) fn deletion(&self) -> serde_json::Result<Self> {
        let elements = RawValue::from_string("[]".into())?;
        let mut options = AppendOptions::default();
        options.replace = true;

        Ok(Self {
            key: self.key.clone(),
            kind: CollectionKind::List,
            arrays: vec![elements],
            options,
            has_expired: false,
            field_ttls: FieldTtls::Absent,
        })
    }
}

/// Returns whether a line is meant to append to a collection.
pub(crate) fn is_append_line(line: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(line) else { return false };
    let Some(fields) = RawFields::parse(text) else { return false };
    fields.get("append").is_some() && fields.get("value").is_none()
}

/// Parses a line. `now` determines whether its expiry time has passed.
pub(crate) fn parse_append_line(line: &[u8], now: Timestamp) -> Result<AppendRequest, String> {
    let AppendLine::<Box<RawValue>> { key, redis_name, append, expires_at, .. } =
        serde_json::from_slice(line)
            .map_err(|error| format!("it is not a valid append line: {}", json_error(&error)))?;

    let count = serde_json::from_str::<Vec<IgnoredAny>>(append.elements.get())
        .map_err(|_| "elements must be an array")?
        .len();
    if count > ELEMENTS_MAX {
        return Err(format!("it has {count} elements, but the limit for a line is {ELEMENTS_MAX}"));
    }

    let field_ttls = match append.kind {
        CollectionKind::Hash => FieldTtls::of(&append.elements, now)?,
        _ => FieldTtls::Absent,
    };

    let mut request =
        new_request(&key, append.kind, vec![append.elements], expires_at.as_deref(), now)?;
    if redis_name.as_ref().is_some_and(|name| !is_original_name(&key, &escape::to_bytes(name))) {
        return Err("the key is not the shortened form of its redis_name".into());
    }

    request.field_ttls = field_ttls;
    request.options.replace = append.replace;
    request.options.last_id = append.last_id;
    request.options.redis_name = redis_name;
    request.options.groups = append.groups;
    Ok(request)
}

/// Returns a request whose only option is the expiry.
pub(crate) fn new_request(
    key: &str,
    kind: CollectionKind,
    arrays: Vec<Box<RawValue>>,
    expires_at: Option<&str>,
    now: Timestamp,
) -> Result<AppendRequest, String> {
    let key = Key::new(key).map_err(|error| error.to_string())?;
    let deadline = expires_at
        .map(ImportLine::parse_expiry_time)
        .transpose()
        .map_err(|error| error.to_string())?;

    let mut options = AppendOptions::default();
    if let Some(deadline) = deadline {
        options.expiry = Expiry::Set(Some(Ttl::until(deadline)));
    }

    let has_expired = deadline.is_some_and(|deadline| deadline <= now);
    Ok(AppendRequest { key, kind, arrays, options, has_expired, field_ttls: FieldTtls::Absent })
}
