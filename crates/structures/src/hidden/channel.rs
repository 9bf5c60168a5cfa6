//! The name of a Pub/Sub channel, and the keys that are derived from it.
//!
//! A message is stored under `pubsub:<channel>:<number>`, followed by a reserved suffix. A name
//! that does not fit into a key is [shortened](crate::hidden::long_names) like the name of a Redis
//! key. The batch then also has the entry `pubsub:<hash>`, followed by that suffix, whose value is
//! the whole name.

use bytes::Bytes;
use kvstore_types::{
    Key, escape,
    limits::{KEY_CHARS_MAX, REDIS_NAME_BYTES_MAX},
};

use super::message_keys::{Audience, PREFIX, RESERVED_SUFFIX};

/// The key of a message must also fit the prefix, a colon, four digits and the reserved suffix.
const NAME_CHARS_MAX: usize = KEY_CHARS_MAX - PREFIX.len() - 6;
/// Separates the beginning of a shortened name from its hash.
const HASH_MARKER: char = '~';
const HASH_DIGITS: usize = 32;

/// A channel that messages are published to.
#[derive(Debug, Clone)]
pub struct Channel {
    key: Key,
    /// The whole name, if the key has a shortened one.
    long_name: Option<Bytes>,
}

impl Channel {
    /// The maximum size of a name. It allows for a key name of any size and a prefix.
    pub const NAME_BYTES_MAX: usize = REDIS_NAME_BYTES_MAX + 1_024;

    /// Returns `None` if the name is too long.
    #[must_use]
    pub fn new(name: &[u8]) -> Option<Self> {
        if name.len() > Self::NAME_BYTES_MAX {
            return None;
        }

        // A character has at most four bytes, so a name with more bytes than this cannot fit, and
        // the remaining bytes need not be converted.
        let examined_bytes = NAME_CHARS_MAX * 4 + 1;
        let text = escape::to_text(name.get(..examined_bytes).unwrap_or(name));
        if text.chars().count() <= NAME_CHARS_MAX {
            return Self::with_stored_name(&text);
        }

        let hash = blake3::hash(name).to_hex();
        let beginning = text.chars().take(NAME_CHARS_MAX - HASH_MARKER.len_utf8() - HASH_DIGITS);
        let shortened: String =
            beginning.chain([HASH_MARKER]).chain(hash.chars().take(HASH_DIGITS)).collect();
        let long_name = Some(Bytes::copy_from_slice(name));
        Some(Self { long_name, ..Self::with_stored_name(&shortened)? })
    }

    /// Returns the channel's name.
    #[must_use]
    pub fn name(&self) -> Bytes {
        self.long_name.clone().unwrap_or_else(|| escape::to_bytes(self.stored_name()).into())
    }

    /// Returns the key `pubsub:<channel>:`. A token needs permission for this key to use the
    /// channel.
    #[must_use]
    pub const fn permission_key(&self) -> &Key {
        &self.key
    }

    /// Returns the channel to which a write to `key` would publish, if any.
    #[inline]
    pub fn from_key(key: &Key) -> Option<Self> {
        let (name, _) = key.as_str().strip_prefix(PREFIX)?.rsplit_once(':')?;
        Self::with_stored_name(name)
    }

    /// Returns the key of a message. `number` distinguishes the messages of one batch.
    pub(crate) fn message_key(&self, number: usize, audience: Audience) -> Option<Key> {
        let key = |mark| Key::new(&format!("{}{mark}{number}{RESERVED_SUFFIX}", self.key.as_str()));
        // The longest names leave no space for a mark before four digits.
        key(audience.mark()).or_else(|_| key("")).ok()
    }

    /// Returns the key and the value of the entry that carries a long name.
    pub(crate) fn name_entry(&self) -> Option<(Key, Bytes)> {
        let name = self.long_name.clone()?;
        Some((self.name_key()?, name))
    }

    /// Returns the key of the entry that carries the whole name, if the stored name looks
    /// shortened.
    pub(super) fn name_key(&self) -> Option<Key> {
        let (_, hash) = self.stored_name().rsplit_once(HASH_MARKER)?;
        if hash.len() != HASH_DIGITS {
            return None;
        }
        Key::new(&format!("{PREFIX}{hash}{RESERVED_SUFFIX}")).ok()
    }

    pub(super) fn with_long_name(self, long_name: Option<Bytes>) -> Self {
        Self { long_name, ..self }
    }

    fn with_stored_name(name: &str) -> Option<Self> {
        Some(Self { key: Key::new(&format!("{PREFIX}{name}:")).ok()?, long_name: None })
    }

    fn stored_name(&self) -> &str {
        // Every channel's key comes from `with_stored_name`, so it has both affixes.
        let rest = self.key.as_str().strip_prefix(PREFIX);
        rest.and_then(|rest| rest.strip_suffix(':')).unwrap_or_default()
    }
}
