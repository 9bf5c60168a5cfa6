//! Maps Redis databases to key prefixes. Database 0 is the unprefixed key space, and database *n*
//! contains the keys under `db<n>:`.

use std::borrow::Cow;

use kvstore_types::{Key, escape, limits::KEY_CHARS_MAX};

use crate::{
    error::{CommandError, NOT_INTEGER},
    limits::DATABASES,
    numbers::integer,
};

const PREFIXES: [&str; DATABASES as usize] = [
    "", "db1:", "db2:", "db3:", "db4:", "db5:", "db6:", "db7:", "db8:", "db9:", "db10:", "db11:",
    "db12:", "db13:", "db14:", "db15:",
];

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
        PREFIXES.get(usize::from(self.0)).copied().unwrap_or_default()
    }

    /// Converts a Redis key name to the string form of the stored key.
    pub(crate) fn key_text(self, name: &[u8]) -> Result<Cow<'_, str>, CommandError> {
        let limit = KEY_CHARS_MAX - self.prefix().len();
        // A character has at most four bytes, so a longer name can be rejected without decoding it.
        let key_text = (1..=limit * 4).contains(&name.len()).then(|| escape::to_text(name));
        match key_text
            .filter(|key_text| key_text.len() <= limit || key_text.chars().count() <= limit)
        {
            Some(key_text) if self.0 == 0 => Ok(key_text),
            Some(key_text) => Ok([self.prefix(), &key_text].concat().into()),
            None => Err(format!(
                "ERR the key is {} bytes long, but keys in this database must have 1 to {limit} \
                 characters",
                name.len()
            )
            .into()),
        }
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
        let other = key_text
            .starts_with("db")
            .then(|| Self::all().skip(1).find(|database| key_text.starts_with(database.prefix())));
        other.flatten().unwrap_or_default()
    }
}
