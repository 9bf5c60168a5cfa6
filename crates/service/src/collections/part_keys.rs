//! The keys of the parts of paged collections.
//!
//! They share a reserved prefix that sorts after nearly all other keys. It is followed by:
//!
//! - `oID` for the owner record of a tree, whose value is the key of its head,
//! - `tID.N` for a page or an overflow value,
//! - `tID:HASH` for the index entry of a member, whose value is the member's sort key,
//! - `iHASH` for the idempotency record of an append.
//!
//! The prefix is specific enough that no key from an earlier version has it by accident.

use std::{fmt::Write as _, sync::LazyLock};

use kvstore_storage::PART_PREFIX as PREFIX;
use kvstore_types::{Key, KeyRange};

/// The greatest key that sorts before all parts. It is reserved itself, and never stored.
pub(crate) static BEFORE_PARTS: LazyLock<Key> = LazyLock::new(|| key(PREFIX));
/// The smallest key that sorts after all parts.
pub(crate) static AFTER_PARTS: LazyLock<Key> = LazyLock::new(|| key(&PREFIX.replace(':', ";")));

/// Returns whether a key is reserved for the parts of collections.
#[inline]
pub(crate) fn is_part(key: &str) -> bool {
    key.starts_with(PREFIX)
}

/// The random ID of a tree. It is never reused, even if a key gets a new collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TreeId(pub(super) [u8; 32]);

impl TreeId {
    pub(super) fn random() -> Result<Self, getrandom::Error> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes)?;
        let mut digits = [0; 32];
        digits.copy_from_slice(format!("{:032x}", u128::from_le_bytes(bytes)).as_bytes());
        Ok(Self(digits))
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let digits: [u8; 32] = text.as_bytes().try_into().ok()?;
        digits.iter().all(u8::is_ascii_hexdigit).then_some(Self(digits))
    }

    pub(super) fn from_owner_key(key: &Key) -> Option<Self> {
        Self::parse(key.as_str().strip_prefix(PREFIX)?.strip_prefix('o')?)
    }

    pub(super) fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default()
    }

    pub(super) fn owner_key(&self) -> Key {
        key(&[PREFIX, "o", self.as_str()].concat())
    }

    pub(super) fn part_key(&self, number: u64) -> Key {
        self.key_with(format_args!(".{number:x}"))
    }

    pub(super) fn index_key(&self, member_hash: u128) -> Key {
        self.key_with(format_args!(":{member_hash:032x}"))
    }

    /// Returns the range of the index entries.
    pub(super) fn index(&self) -> KeyRange {
        KeyRange::prefix(&[PREFIX, "t", self.as_str(), ":"].concat())
    }

    /// Returns the range of all parts of the tree except its owner record.
    pub(super) fn parts(&self) -> KeyRange {
        KeyRange::prefix(&[PREFIX, "t", self.as_str()].concat())
    }

    fn key_with(&self, suffix: std::fmt::Arguments<'_>) -> Key {
        let mut text = String::with_capacity(96);
        text.extend([PREFIX, "t", self.as_str()]);
        // Writing to a string cannot fail.
        let _ = text.write_fmt(suffix);
        key(&text)
    }
}

/// Reverses [`TreeId::index_key`].
pub(super) fn member_hash_of(index_key: &Key) -> Option<u128> {
    u128::from_str_radix(index_key.as_str().rsplit(':').next()?, 16).ok()
}

/// Returns the range of the owner records of all trees.
pub(super) fn owner_keys() -> KeyRange {
    KeyRange::prefix(&[PREFIX, "o"].concat())
}

pub(super) fn idempotency_record_key(idempotency_key: &str) -> Key {
    key(&format!("{PREFIX}i{:032x}", hash(idempotency_key.as_bytes())))
}

/// Returns a hash that is strong enough to stand in for the bytes.
pub(super) fn hash(bytes: &[u8]) -> u128 {
    u128::from_le_bytes(blake3::hash(bytes).as_bytes().first_chunk().copied().unwrap_or_default())
}

#[expect(clippy::expect_used, reason = "the keys of this module are short and contain no NUL")]
fn key(text: &str) -> Key {
    Key::new(text).expect("the key of a part is valid")
}
