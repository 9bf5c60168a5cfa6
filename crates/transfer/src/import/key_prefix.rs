//! Implements `--prefix`, which prepends text to every key of an input.

use std::borrow::Cow;

use anyhow::Context;
use kvstore_types::Key;

use crate::json;

#[derive(Debug, Default)]
pub(super) struct KeyPrefix(pub(super) String);

impl KeyPrefix {
    /// Prepends the prefix to a key.
    pub(super) fn prepend(&self, key: &mut Key) -> Result<(), String> {
        if !self.0.is_empty() {
            *key = Key::new(&[&self.0, key.as_str()].concat())
                .map_err(|error| format!("with the prefix, {error}"))?;
        }
        Ok(())
    }

    /// Returns the JSON of an item with `key`, which already has the prefix, as its key.
    pub(super) fn rename<'a>(&self, item: &'a [u8], key: &Key) -> anyhow::Result<Cow<'a, [u8]>> {
        if self.0.is_empty() {
            return Ok(item.into());
        }
        let item = json::replace_field(item, "key", &json::string(key.as_str()));
        Ok(item.context("cannot add the prefix to an item")?.into())
    }
}
