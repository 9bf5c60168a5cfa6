//! The Redis databases, whose keys are stored as [`redis_names`] describes.

use std::borrow::Cow;

use kvstore_service::LongName;
use kvstore_types::{Key, limits::REDIS_NAME_BYTES_MAX, redis_names};

use crate::{
    error::{CommandError, NOT_INTEGER},
    limits::DATABASES,
    protocol::numbers::integer,
};

/// A name of up to this size fits into a key in every database, because escaping turns each byte
/// into at most one character.
const SHORT_NAME_BYTES_MAX: usize = redis_names::KEPT_CHARS;

/// A Redis database number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct DatabaseNumber(u8);

impl DatabaseNumber {
    pub(crate) fn parse(argument: &[u8]) -> Result<Self, CommandError> {
        match u8::try_from(integer(argument).ok_or(NOT_INTEGER)?) {
            Ok(number) if number < DATABASES => Ok(Self(number)),
            _ => Err(CommandError::over_limit("databases", "ERR DB index is out of range".into())),
        }
    }

    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..DATABASES).map(Self)
    }

    pub(crate) const fn number(self) -> u8 {
        self.0
    }

    pub(crate) fn prefix(self) -> &'static str {
        // Every number below `DATABASES` has a prefix.
        redis_names::database_prefix(self.0).unwrap_or_default()
    }

    /// Fails for a name such as `db1:x` in database 0, whose key is that of `x` in database 1.
    #[inline]
    pub(crate) fn check_name(self, name: &[u8]) -> Result<(), CommandError> {
        if self.0 == 0 && matches!(name, [b'd', b'b', b'1'..=b'9', ..]) {
            return check_prefix(name);
        }
        Ok(())
    }

    /// Converts a Redis key name to the string form of the stored key.
    pub(crate) fn key_text(self, name: &[u8]) -> Result<Cow<'_, str>, CommandError> {
        self.check_name(name)?;
        redis_names::stored_key(self.0, name).ok_or_else(|| {
            let bytes = name.len();
            let text = format!(
                "ERR the key is {bytes} bytes long, but keys can have at most \
                 {REDIS_NAME_BYTES_MAX} bytes"
            );
            CommandError::over_limit("key name", text)
        })
    }

    pub(crate) fn key(self, name: &[u8]) -> Result<Key, CommandError> {
        // In database 0, an ASCII name that is a valid key needs no escaping or shortening.
        if self.0 == 0
            && name.is_ascii()
            && let Ok(key) = Key::from_bytes(name)
        {
            return self.check_name(name).map(|()| key);
        }

        Key::new(&self.key_text(name)?).map_err(|error| format!("ERR {error}").into())
    }

    /// Returns a name if it must be stored with its key.
    #[inline]
    pub(crate) fn long_name(self, name: &[u8]) -> Option<LongName> {
        if name.len() <= SHORT_NAME_BYTES_MAX {
            return None;
        }
        LongName::new(&self.key(name).ok()?, name)
    }

    /// Converts a stored key in this database to its Redis key name, which may be a shortened one.
    pub(crate) fn name(self, key: &Key) -> Vec<u8> {
        redis_names::name_of(key.as_str().strip_prefix(self.prefix()).unwrap_or_default())
    }

    /// Returns the database that a key belongs to. For a prefix, returns the database of all keys
    /// with that prefix, or 0 if they may be in different databases.
    pub(crate) fn containing(key_text: &str) -> Self {
        Self(redis_names::split_database(key_text).0)
    }
}

#[cold]
fn check_prefix(name: &[u8]) -> Result<(), CommandError> {
    let mut others = DatabaseNumber::all().skip(1);
    let Some(owner) = others.find(|other| name.starts_with(other.prefix().as_bytes())) else {
        return Ok(());
    };

    let number = owner.number();
    Err(CommandError::from(format!(
        "ERR in database 0, a key cannot start with db{number}:, because that prefix holds \
         database {number}; use another name, or SELECT {number} and omit the prefix"
    )))
}
