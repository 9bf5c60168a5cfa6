//! A stored key together with its original Redis name, which must change whenever the key does.
//!
//! A Redis name that is too long for a key is stored in a shortened form, which ends with a hash. A
//! name in a database other than 0 is stored with a prefix such as `db1:`.

use kvstore_types::{Key, escape, limits::REDIS_NAME_BYTES_MAX, redis_names};

#[derive(Debug, Clone)]
pub struct NamedKey {
    pub key: Key,
    /// The escaped original name, if the key is its shortened form.
    pub redis_name: Option<String>,
}

impl NamedKey {
    /// Returns the key for a Redis name, or `None` if the database or the name is out of range.
    pub(crate) fn from_name(database: u8, name: &[u8]) -> Option<Self> {
        let key = Key::new(&redis_names::stored_key(database, name)?).ok()?;
        let is_long = redis_names::is_original_name(key.as_str(), name);
        Some(Self { key, redis_name: is_long.then(|| escape::to_text(name).into()) })
    }

    /// Replaces the prefix `old` with `new`. A result that is too long for a key is shortened as a
    /// Redis name.
    ///
    /// # Errors
    /// Fails if the key lacks the prefix or the name becomes too long.
    pub fn with_prefix(&self, old: &str, new: &str) -> Result<Self, String> {
        let unshortened = self.unshortened_key();
        // `old` may also extend into the hash of the shortened form, which only the key contains.
        let after_prefix = unshortened
            .strip_prefix(old)
            .or(self.key.as_str().strip_prefix(old))
            .ok_or("the key lacks the prefix")?;

        let renamed = [new, after_prefix].concat();
        let (database, new_name) = redis_names::split_database(&renamed);
        let (_, old_stored_name) = redis_names::split_database(self.key.as_str());

        // The empty Redis name is stored as a placeholder, which `from_name` supplies. However, a
        // key that already was only a database prefix, such as `db1:`, gets no placeholder.
        let needs_placeholder = new_name.is_empty() && !old_stored_name.is_empty();
        if !needs_placeholder && let Ok(key) = Key::new(&renamed) {
            return Ok(Self { key, redis_name: None });
        }

        Self::from_name(database, &escape::to_bytes(new_name)).ok_or_else(|| {
            format!("with the prefix, the name exceeds {REDIS_NAME_BYTES_MAX} bytes")
        })
    }

    /// Returns the database prefix and the full Redis name, which may be too long for a key.
    fn unshortened_key(&self) -> String {
        let key = self.key.as_str();
        let (_, stored_name) = redis_names::split_database(key);
        // `split_database` returns a suffix of the key, so this cannot fail.
        let database_prefix = key.strip_suffix(stored_name).unwrap_or_default();

        if let Some(original_name) = &self.redis_name {
            return [database_prefix, original_name].concat();
        }

        let stands_for_empty_name = redis_names::name_of(stored_name).is_empty();
        if stands_for_empty_name { database_prefix.to_owned() } else { key.to_owned() }
    }
}
