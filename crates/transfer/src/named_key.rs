//! A stored key together with its original Redis name, which must change whenever the key does.

use kvstore_types::{Key, escape, limits::REDIS_NAME_BYTES_MAX, redis_names};

#[derive(Debug, Clone)]
pub struct NamedKey {
    pub key: Key,
    /// The escaped original name, if the key is its shortened form.
    pub redis_name: Option<String>,
}

impl NamedKey {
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
        let key = self.key.as_str();
        let (_, stored_name) = redis_names::split_database(key);
        let name = match &self.redis_name {
            Some(original_name) => original_name,
            None if redis_names::name_of(stored_name).is_empty() => "",
            None => stored_name,
        };

        // `split_database` returns a suffix of the key, so this cannot fail.
        let database_prefix = key.strip_suffix(stored_name).unwrap_or_default();
        let unshortened = [database_prefix, name].concat();
        let rest = unshortened
            .strip_prefix(old)
            .or(key.strip_prefix(old))
            .ok_or("the key lacks the prefix")?;

        let renamed = [new, rest].concat();
        let (database, name) = redis_names::split_database(&renamed);
        match Key::new(&renamed) {
            Ok(key) if !name.is_empty() || stored_name.is_empty() => {
                Ok(Self { key, redis_name: None })
            }
            _ => Self::from_name(database, &escape::to_bytes(name)).ok_or_else(|| {
                format!("with the prefix, the name exceeds {REDIS_NAME_BYTES_MAX} bytes")
            }),
        }
    }
}
