//! The Redis databases, whose keys are stored as [`redis_names`] describes.

use std::{borrow::Cow, sync::Once};

use kvstore_types::{Key, escape, limits::REDIS_NAME_BYTES_MAX, redis_names};

use crate::{
    error::{CommandError, NOT_INTEGER},
    limits::DATABASES,
    protocol::numbers::integer,
};

fn warn_if_shortened(key: &str) {
    static WARNED: Once = Once::new();
    if redis_names::is_shortened(key) {
        WARNED.call_once(|| {
            tracing::warn!(
                "a long Redis key name was shortened, so KEYS and SCAN patterns cannot match its \
                 end; this is logged only once"
            );
        });
    }
}

/// A Redis database number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct DatabaseNumber(u8);

impl DatabaseNumber {
    pub(crate) fn parse(argument: &[u8]) -> Result<Self, CommandError> {
        let number = u8::try_from(integer(argument).ok_or(NOT_INTEGER)?)
            .ok()
            .filter(|number| *number < DATABASES);
        number.map(Self).ok_or(CommandError::text("ERR DB index is out of range"))
    }

    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..DATABASES).map(Self)
    }

    pub(crate) const fn number(self) -> u8 {
        self.0
    }

    pub(crate) fn prefix(self) -> &'static str {
        redis_names::database_prefix(self.0).unwrap_or_default()
    }

    /// Converts a Redis key name to the string form of the stored key.
    pub(crate) fn key_text(self, name: &[u8]) -> Result<Cow<'_, str>, CommandError> {
        redis_names::stored_key(self.0, name).inspect(|key| warn_if_shortened(key)).ok_or_else(|| {
            let bytes = name.len();
            format!("ERR the key is {bytes} bytes long, but keys must have 1 to {REDIS_NAME_BYTES_MAX} bytes").into()
        })
    }

    pub(crate) fn key(self, name: &[u8]) -> Result<Key, CommandError> {
        Key::new(&self.key_text(name)?).map_err(|error| format!("ERR {error}").into())
    }

    /// Converts a stored key in this database to its Redis key name.
    pub(crate) fn name(self, key: &Key) -> Vec<u8> {
        escape::to_bytes(key.as_str().strip_prefix(self.prefix()).unwrap_or_default())
    }

    /// Returns the database that a key belongs to. For a prefix, returns the database of all keys
    /// with that prefix, or 0 if they may be in different databases.
    pub(crate) fn containing(key_text: &str) -> Self {
        Self(redis_names::split_database(key_text).0)
    }
}
