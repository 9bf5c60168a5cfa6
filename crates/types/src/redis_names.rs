//! Maps the key names of Redis databases to stored keys. The Redis port, imports and exports must
//! all agree on this mapping.
//!
//! Database 0 is the unprefixed key space, and database *n* contains the keys under `db<n>:`.
//! Binary names are [escaped](crate::escape). A name that does not fit into a key is shortened to
//! its beginning and a hash of the whole name. A shortened name has exactly the maximum length, so
//! it is not shortened again. A client can therefore use either the original name or the shortened
//! one to access the entry. The server stores the original name separately, for listings.

use std::borrow::Cow;

use crate::{
    escape,
    limits::{KEY_CHARS_MAX, REDIS_DATABASES, REDIS_NAME_BYTES_MAX},
};

const PREFIXES: [&str; REDIS_DATABASES as usize] = [
    "", "db1:", "db2:", "db3:", "db4:", "db5:", "db6:", "db7:", "db8:", "db9:", "db10:", "db11:",
    "db12:", "db13:", "db14:", "db15:",
];
/// Separates the beginning of a shortened name from its hash.
const HASH_MARKER: &str = "~blake3:";
const HASH_DIGITS: usize = 32;
/// Stands for the empty name, because a key cannot be empty. It starts with escapes for the bytes
/// C2 and A0. No other name maps to it, because that pair is valid UTF-8 and is never escaped.
const EMPTY_NAME: &str = "\u{10FEC2}\u{10FEA0}empty";

/// The number of characters that a shortened key keeps from its database prefix and its name.
pub const KEPT_CHARS: usize = KEY_CHARS_MAX - HASH_MARKER.len() - HASH_DIGITS;

/// Returns the prefix of the keys in a database, or `None` if there is no such database.
#[must_use]
#[inline]
pub fn database_prefix(database: u8) -> Option<&'static str> {
    PREFIXES.get(usize::from(database)).copied()
}

/// Splits a stored key or prefix into its database and the rest.
#[must_use]
#[inline]
pub fn split_database(key: &str) -> (u8, &str) {
    if !key.starts_with("db") {
        return (0, key);
    }

    for database in 1..REDIS_DATABASES {
        if let Some(rest) = database_prefix(database).and_then(|prefix| key.strip_prefix(prefix)) {
            return (database, rest);
        }
    }
    (0, key)
}

/// Returns the stored key for a name, or `None` if the database does not exist or the name is
/// longer than [`REDIS_NAME_BYTES_MAX`].
#[must_use]
#[inline]
pub fn stored_key(database: u8, name: &[u8]) -> Option<Cow<'_, str>> {
    let prefix = database_prefix(database)?;
    if name.is_empty() {
        return Some([prefix, EMPTY_NAME].concat().into());
    }
    if name.len() > REDIS_NAME_BYTES_MAX {
        return None;
    }

    // Convert only the beginning of a long name. A character has at most four bytes, so one byte
    // more than four per allowed character proves that the name does not fit.
    let chars_max = KEY_CHARS_MAX - prefix.len();
    let beginning = name.get(..chars_max * 4 + 1).unwrap_or(name);
    let text = escape::to_text(beginning);

    // Comparing the bytes first avoids counting the characters of a short name.
    if text.len() > chars_max && text.chars().count() > chars_max {
        return Some(shorten(prefix, &text, name).into());
    }

    Some(if prefix.is_empty() { text } else { [prefix, &text].concat().into() })
}

/// Reverses [`stored_key`] for a key without its database prefix, except that a shortened name
/// stays shortened.
#[must_use]
#[inline]
pub fn name_of(text: &str) -> Vec<u8> {
    if text == EMPTY_NAME { Vec::new() } else { escape::to_bytes(text) }
}

/// Returns whether `key` is the shortened form of `name` in the database that contains the key.
#[must_use]
pub fn is_original_name(key: &str, name: &[u8]) -> bool {
    let (database, text) = split_database(key);
    if !is_shortened(key) {
        return false;
    }

    // The shortened name also maps to this key, but it is not the original.
    let is_shortened_name = name_of(text) == name;
    !is_shortened_name && stored_key(database, name).as_deref() == Some(key)
}

#[cold]
fn shorten(prefix: &str, text: &str, name: &[u8]) -> String {
    let beginning = prefix.chars().chain(text.chars()).take(KEPT_CHARS);
    let hash = blake3::hash(name).to_hex();
    beginning.chain(HASH_MARKER.chars()).chain(hash.chars().take(HASH_DIGITS)).collect()
}

/// Returns whether a stored key has the form of a shortened name.
#[must_use]
#[inline]
pub fn is_shortened(key: &str) -> bool {
    key.len() >= KEY_CHARS_MAX
        && key.rsplit_once(HASH_MARKER).is_some_and(|(_, hash)| hash.len() == HASH_DIGITS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Key;

    /// Stored data depends on this form, so it must never change.
    #[test]
    fn long_name_becomes_its_beginning_and_a_hash() {
        let name = "k".repeat(256);
        let expected = format!("{}~blake3:f16e14ecefc07070615b7e7fac102d98", "k".repeat(215));
        assert_eq!(stored_key(0, name.as_bytes()).as_deref(), Some(&*expected));
    }

    #[test]
    fn shortened_names_are_distinct_and_refer_to_the_same_key() {
        let units: [&[u8]; 5] =
            [b"k", "é".as_bytes(), "😀".as_bytes(), b"\xff", "\u{10FE80}".as_bytes()];
        for (database, unit) in [0, 1, 15].into_iter().flat_map(|d| units.map(|unit| (d, unit))) {
            let mut keys = std::collections::HashSet::new();
            for count in (0..300).chain([1_020, 1_021, 100_000]) {
                let name = unit.repeat(count);
                let key = stored_key(database, &name).expect("a key").into_owned();
                Key::new(&key).expect("a valid key");
                let (found, text) = split_database(&key);
                let listed = name_of(text);
                assert_eq!(is_original_name(&key, &name), listed != name);
                assert_eq!(is_shortened(&key), listed != name, "{key}");
                assert_eq!(stored_key(found, &listed).as_deref(), Some(&*key));
                assert!(keys.insert(key), "{count} repetitions of {unit:?} collide");
            }
        }
        assert_eq!(stored_key(0, &vec![b'k'; REDIS_NAME_BYTES_MAX + 1]), None);
        assert_eq!(stored_key(REDIS_DATABASES, b"k"), None);
    }
}
