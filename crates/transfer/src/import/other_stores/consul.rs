//! Translates an entry of Consul.

use std::collections::BTreeMap;

use serde::{Deserialize, de::IgnoredAny};
use serde_json::json;

use super::translated::TranslatedItem;
use crate::import::loss::DataLoss;

/// The fields of a Consul entry that an import ignores.
const CONSUL_INDEX_FIELDS: [&str; 3] = ["LockIndex", "CreateIndex", "ModifyIndex"];

/// An entry of `consul kv export`, or of Consul's HTTP API, which capitalizes the field names.
#[derive(Deserialize)]
#[serde(expecting = "an entry with a key and a value")]
pub(crate) struct ConsulItem {
    #[serde(alias = "Key")]
    pub(crate) key: String,
    /// The base64-encoded value.
    #[serde(alias = "Value")]
    pub(crate) value: Option<String>,
    #[serde(alias = "Flags")]
    flags: Option<u64>,
    #[serde(alias = "Namespace")]
    namespace: Option<String>,
    #[serde(alias = "Partition")]
    partition: Option<String>,
    #[serde(rename = "Session")]
    session: Option<String>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

impl ConsulItem {
    /// Parses an entry that has flags and no fields that Consul does not write.
    pub(crate) fn recognize(text: &str) -> Option<Self> {
        let entry: Self = serde_json::from_str(text).ok()?;
        (entry.flags.is_some() && entry.unknown_field().is_none()).then_some(entry)
    }

    fn unknown_field(&self) -> Option<&String> {
        self.others.keys().find(|name| !CONSUL_INDEX_FIELDS.contains(&name.as_str()))
    }

    /// Describes any data of this entry that an import cannot preserve.
    pub(crate) fn losses(&self) -> Vec<DataLoss> {
        let is_non_default_scope = [&self.namespace, &self.partition]
            .into_iter()
            .flatten()
            .any(|name| !matches!(name.as_str(), "" | "default"));
        let has_flags = self.flags.is_some_and(|flags| flags != 0);
        let is_locked = self.session.as_ref().is_some_and(|session| !session.is_empty());

        let losses = [
            is_non_default_scope.then_some(DataLoss::ConsulScope),
            has_flags.then_some(DataLoss::ConsulFlags),
            is_locked.then_some(DataLoss::ConsulSession),
            self.unknown_field().cloned().map(DataLoss::UnknownField),
        ];
        losses.into_iter().flatten().collect()
    }

    pub(super) fn translate(&self) -> TranslatedItem {
        let value = self.value.as_deref().unwrap_or_default();
        let item = json!({ "key": self.key, "value": value, "encoding": "base64" });
        TranslatedItem { item: item.to_string(), losses: self.losses() }
    }
}
