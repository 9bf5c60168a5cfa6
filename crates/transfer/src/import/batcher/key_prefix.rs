//! Implements `--prefix`, which prepends text to every key of an input.
//!
//! A Redis name that is too long for a key is stored under a *shortened* key, which contains a
//! hash. `redis_name` then holds the original name, and is `None` for all other keys.

use kvstore_types::{Key, redis_names::split_database};

use crate::{
    NamedKey,
    import::record::ParsedLine,
    json::{self, RawFields},
};

#[derive(Debug, Clone, Default)]
pub(crate) struct KeyPrefix(pub(crate) String);

impl KeyPrefix {
    /// Prepends the prefix to the key of a line, or makes the line invalid if that fails. The new
    /// JSON of an item is stored in `buffer`.
    pub(crate) fn apply<'a>(
        &self,
        line: ParsedLine<'a>,
        buffer: &'a mut Vec<u8>,
    ) -> ParsedLine<'a> {
        match line {
            ParsedLine::Item { mut key, json, losses, note } if !self.0.is_empty() => {
                match self.rename(json, &mut key) {
                    Ok(renamed) => *buffer = renamed,
                    Err(reason) => return ParsedLine::Invalid(reason),
                }
                ParsedLine::Item { key, json: buffer, losses, note }
            }
            // An expired entry is not stored, so a key that becomes too long is no error.
            ParsedLine::Expired { mut key } => match self.prepend_or_shorten(&mut key, &mut None) {
                Ok(()) => ParsedLine::Expired { key },
                Err(reason) => ParsedLine::Invalid(reason),
            },
            ParsedLine::Append(mut request) => {
                match self.prepend(&mut request.key, &mut request.options.redis_name) {
                    Ok(()) => ParsedLine::Append(request),
                    Err(reason) => ParsedLine::InvalidAppend(reason),
                }
            }
            other => other,
        }
    }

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
    fn prepend_or_shorten(
        &self,
        key: &mut Key,
        redis_name: &mut Option<String>,
    ) -> Result<(), String> {
        let named = NamedKey { key: key.clone(), redis_name: redis_name.take() };
        // `with_prefix` replaces one prefix with another, and here there is none to remove.
        let removed_prefix = "";
        let prefixed = named.with_prefix(removed_prefix, &self.0)?;
        *key = prefixed.key;
        *redis_name = prefixed.redis_name;
        Ok(())
    }

    /// Prepends the prefix to the key of an item, and returns the item's new JSON.
    fn rename(&self, item: &[u8], key: &mut Key) -> Result<Vec<u8>, String> {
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
        Ok(renamed)
    }
}
