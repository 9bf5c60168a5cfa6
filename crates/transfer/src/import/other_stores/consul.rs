//! Translates an entry of Consul.

use std::collections::BTreeMap;

use serde::{Deserialize, de::IgnoredAny};
use serde_json::json;

use super::translated::TranslatedItem;
use crate::import::record::data_loss::DataLoss;

const SCOPE: DataLoss = DataLoss {
    refusal: "has a namespace or partition, which kvstore cannot keep; to store only its value",
    warning: "had a namespace or partition, which was dropped",
};
const FLAGS: DataLoss = DataLoss {
    refusal: "has flags, which kvstore cannot keep; to store only its value",
    warning: "had flags, which were dropped",
};
const SESSION_LOCK: DataLoss = DataLoss {
    refusal: "has a session lock, which kvstore cannot keep; to store only its value",
    warning: "had a session lock, which was dropped",
};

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
        let has_only_known_fields =
            entry.others.keys().all(|name| CONSUL_INDEX_FIELDS.contains(&name.as_str()));
        (entry.flags.is_some() && has_only_known_fields).then_some(entry)
    }

    /// Describes any data of this entry that an import cannot preserve.
    pub(crate) fn data_loss(&self) -> Option<&'static DataLoss> {
        let is_non_default_scope = [&self.namespace, &self.partition]
            .into_iter()
            .flatten()
            .any(|name| !matches!(name.as_str(), "" | "default"));
        let has_flags = self.flags.is_some_and(|flags| flags != 0);
        let is_locked = self.session.as_ref().is_some_and(|session| !session.is_empty());

        if is_non_default_scope {
            Some(&SCOPE)
        } else if has_flags {
            Some(&FLAGS)
        } else if is_locked {
            Some(&SESSION_LOCK)
        } else {
            None
        }
    }

    pub(super) fn translate(&self) -> TranslatedItem {
        let value = self.value.as_deref().unwrap_or_default();
        let item = json!({ "key": self.key, "value": value, "encoding": "base64" });
        TranslatedItem { item: item.to_string(), data_loss: self.data_loss() }
    }
}
