//! Implements `--prefix`, which prepends text to every key of an input.
//!
//! A Redis name that is too long for a key is stored under a *shortened* key, which contains a
//! hash. `redis_name` then holds the original name, and is `None` for all other keys.

use std::borrow::Cow;

use kvstore_types::{Key, redis_names::split_database};

use crate::{
    NamedKey,
    json::{self, RawFields},
};

#[derive(Debug, Default)]
pub(super) struct KeyPrefix(pub(super) String);

impl KeyPrefix {
    /// Prepends the prefix to a key, and to its original Redis name if it has one. A Redis key that
    /// becomes too long is shortened, and any other key that becomes too long is an error.
    pub(super) fn prepend(
        &self,
        key: &mut Key,
        redis_name: &mut Option<String>,
    ) -> Result<(), String> {
        if self.0.is_empty() {
            return Ok(());
        }

        // A prefix such as `db1:` moves the key into a Redis database.
        let (database, _) = split_database(&self.0);
        let is_redis_key = redis_name.is_some() || database != 0;
        if !is_redis_key {
            // This only checks that the prefixed key is valid without shortening, because an HTTP
            // program would not find its key under a shortened name.
            Key::new(&[&self.0, key.as_str()].concat())
                .map_err(|error| format!("with the prefix, {error}"))?;
        }
        self.prepend_or_shorten(key, redis_name)
    }

    /// Like [`Self::prepend`], but shortens any key that becomes too long.
    pub(super) fn prepend_or_shorten(
        &self,
        key: &mut Key,
        redis_name: &mut Option<String>,
    ) -> Result<(), String> {
        let named = NamedKey { key: key.clone(), redis_name: redis_name.take() };
        let removed_prefix = "";
        let prefixed = named.with_prefix(removed_prefix, &self.0)?;
        *key = prefixed.key;
        *redis_name = prefixed.redis_name;
        Ok(())
    }

    /// Prepends the prefix to the key of an item, and returns the item's new JSON.
    pub(super) fn rename<'a>(
        &self,
        item: &'a [u8],
        key: &mut Key,
    ) -> Result<Cow<'a, [u8]>, String> {
        if self.0.is_empty() {
            return Ok(item.into());
        }

        let fields: RawFields<'_> =
            serde_json::from_slice(item).map_err(|error| error.to_string())?;
        let mut redis_name =
            fields.get("redis_name").and_then(|json| serde_json::from_str(json).ok());
        self.prepend(key, &mut redis_name)?;

        let others = fields.0.iter().filter(|(name, _)| name != "key" && name != "redis_name");
        let mut renamed =
            json::object(others.map(|(name, json)| (&**name, json.get()))).into_bytes();
        json::add_field(&mut renamed, "key", key.as_str());
        if let Some(name) = &redis_name {
            json::add_field(&mut renamed, "redis_name", name);
        }
        Ok(renamed.into())
    }
}
