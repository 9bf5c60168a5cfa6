//! Translates an item of Cloudflare's `kv bulk put`.

use serde::Deserialize;
use serde_json::{Map, Value, value::RawValue};

use super::translated::{TranslateError, TranslatedItem};
use crate::import::loss::DataLoss;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CloudflareItem<'a> {
    key: String,
    value: String,
    /// A Unix timestamp in seconds.
    expiration: Option<i64>,
    expiration_ttl: Option<u64>,
    #[serde(default)]
    base64: bool,
    #[serde(borrow)]
    metadata: Option<&'a RawValue>,
}

impl CloudflareItem<'_> {
    pub(super) fn translate(self) -> Result<TranslatedItem, TranslateError> {
        let mut item = Map::from_iter([
            ("key".to_owned(), self.key.into()),
            ("value".to_owned(), self.value.into()),
        ]);
        if self.base64 {
            item.insert("encoding".into(), "base64".into());
        }

        if let Some(seconds) = self.expiration_ttl {
            item.insert("ttl".into(), seconds.into());
        } else if let Some(seconds) = self.expiration {
            let at = jiff::Timestamp::from_second(seconds)
                .map_err(|error| TranslateError::Invalid(format!("expiration: {error}")))?;
            item.insert("expires_at".into(), at.to_string().into());
        }

        let has_metadata = self.metadata.is_some_and(|metadata| metadata.get() != "null");
        let losses = Vec::from_iter(has_metadata.then_some(DataLoss::CloudflareMetadata));
        Ok(TranslatedItem { item: Value::Object(item).to_string(), losses })
    }
}
