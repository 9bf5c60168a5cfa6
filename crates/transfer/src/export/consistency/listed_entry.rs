//! Takes the revision and the fingerprint from an entry of a listing.

use std::{borrow::Cow, collections::BTreeMap};

use anyhow::Context;
use kvstore_types::{CollectionKind, JsonString, Key, MediaType, Revision, WireEntry};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::fingerprint::Fingerprint;
use crate::export::line::INVALID_ENTRY;

pub(super) struct ListedEntry<'a> {
    pub(super) key: Key,
    pub(super) revision: Revision,
    pub(super) expires_at: Option<Cow<'a, str>>,
    value: Option<&'a RawValue>,
    content_type: Option<Cow<'a, str>>,
}

/// How a listing shows the fields of a hash that is not listed as a JSON object.
pub(super) enum ListedFields {
    Inline(Vec<Box<RawValue>>),
    /// The fields must be read separately.
    Paged,
}

#[derive(Deserialize)]
struct HashHead {
    elements: Option<Vec<Box<RawValue>>>,
}

impl<'a> ListedEntry<'a> {
    pub(super) fn parse(entry: &WireEntry<'a>) -> anyhow::Result<Self> {
        let key = text(entry.key)?.context(INVALID_ENTRY)?;
        let revision = entry.revision.context(INVALID_ENTRY)?.get().parse();
        Ok(Self {
            key: Key::new(&key).context(INVALID_ENTRY)?,
            revision: Revision(revision.context(INVALID_ENTRY)?),
            expires_at: text(entry.expires_at)?,
            value: entry.value,
            content_type: text(entry.content_type)?,
        })
    }

    /// Returns the fields if the entry is the head of a hash.
    pub(super) fn hash_fields(&self) -> anyhow::Result<Option<ListedFields>> {
        let media_type = match self.content_type.as_deref() {
            None | Some(MediaType::JSON) => None,
            Some(name) => MediaType::new(name).ok(),
        };
        if CollectionKind::of(media_type.as_ref()) != Some(CollectionKind::Hash) {
            return Ok(None);
        }

        let head = text(self.value)?.context(INVALID_ENTRY)?;
        let HashHead { elements } = serde_json::from_str(&head).context(INVALID_ENTRY)?;
        Ok(Some(elements.map_or(ListedFields::Paged, ListedFields::Inline)))
    }

    /// Returns the fingerprint of the value as one part. The server writes a hash again when it
    /// deletes expired fields, so a JSON object is identified by its text, and any other value by
    /// its revision.
    pub(super) fn value_fingerprint(&self) -> anyhow::Result<Fingerprint> {
        let expires_at = self.expires_at.as_deref();
        match self.object() {
            Some(json) => Fingerprint::of_value(json.as_bytes(), expires_at),
            None => Fingerprint::of_revision(self.revision, expires_at),
        }
    }

    /// Returns the fingerprint of a hash that has lost its last field TTL, or that of the value if
    /// the entry is not such a hash.
    pub(super) fn object_fields_fingerprint(&self) -> anyhow::Result<Fingerprint> {
        match self.object().map(serde_json::from_str::<BTreeMap<String, String>>) {
            Some(Ok(fields)) => Fingerprint::of_fields(&fields, self.expires_at.as_deref()),
            Some(Err(_)) | None => self.value_fingerprint(),
        }
    }

    fn object(&self) -> Option<&'a str> {
        self.value.map(RawValue::get).filter(|json| json.starts_with('{'))
    }
}

fn text(json: Option<&RawValue>) -> anyhow::Result<Option<Cow<'_, str>>> {
    let Some(json) = json else { return Ok(None) };
    let JsonString(text) = serde_json::from_str(json.get()).context(INVALID_ENTRY)?;
    Ok(Some(text))
}
