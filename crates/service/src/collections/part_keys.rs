//! The keys of the parts of paged collections.
//!
//! They share a reserved prefix that sorts after nearly all other keys. It is followed by:
//!
//! - `oID` for the owner record of a tree, whose value is the key of its head,
//! - `tID.N` for a page or an overflow value,
//! - `tID:HASH` for the index entry of a member, whose value is the member's sort key,
//! - `iHASH` for the idempotency record of an append,
//! - `sHASH` for the head of a [staged](super::staging) collection,
//! - `nHASH` for the [original name](crate::long_names) of a shortened key.
//!
//! The prefix is specific enough that no key from an earlier version has it by accident.

use std::sync::LazyLock;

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
        self.key_with(b'.', number.into(), number.checked_ilog2().unwrap_or(0) as usize / 4 + 1)
    }

    pub(super) fn index_key(&self, member_hash: u128) -> Key {
        self.key_with(b':', member_hash, 32)
    }

    /// Returns the range of the index entries.
    pub(super) fn index(&self) -> KeyRange {
        KeyRange::prefix(&[PREFIX, "t", self.as_str(), ":"].concat())
    }

    /// Returns the range of all parts of the tree except its owner record.
    pub(super) fn parts(&self) -> KeyRange {
        KeyRange::prefix(&[PREFIX, "t", self.as_str()].concat())
    }

    /// Appends a hexadecimal number. This is much faster than `format!`, and it runs for every page.
    fn key_with(&self, separator: u8, mut number: u128, digits: usize) -> Key {
        let mut text = [b't'; PREFIX.len() + 66];
        let (start, suffix) = text.split_at_mut(PREFIX.len() + 33);
        start.split_at_mut(PREFIX.len()).0.copy_from_slice(PREFIX.as_bytes());
        start.split_at_mut(PREFIX.len() + 1).1.copy_from_slice(&self.0);
        suffix.fill(separator);
        for digit in suffix.iter_mut().skip(1).take(digits).rev() {
            *digit = b"0123456789abcdef".get(number as usize & 15).copied().unwrap_or_default();
            number >>= 4;
        }
        key(std::str::from_utf8(text.split_at(PREFIX.len() + 34 + digits).0).unwrap_or_default())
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

pub(super) fn staged_head_key(target: &Key, id: &str) -> Key {
    key(&format!("{PREFIX}s{:032x}", hash(&[target.as_bytes(), b"\0", id.as_bytes()].concat())))
}

pub(crate) fn is_staged_head(key: &str) -> bool {
    key.strip_prefix(PREFIX).is_some_and(|rest| rest.starts_with('s'))
}

pub(crate) fn name_record_key(shortened: &Key) -> Key {
    key(&format!("{PREFIX}n{:032x}", hash(shortened.as_bytes())))
}

/// Returns the range of all name records.
pub(crate) fn name_record_keys() -> KeyRange {
    KeyRange::prefix(&[PREFIX, "n"].concat())
}

/// Returns a hash that is strong enough to stand in for the bytes.
pub(super) fn hash(bytes: &[u8]) -> u128 {
    u128::from_le_bytes(blake3::hash(bytes).as_bytes().first_chunk().copied().unwrap_or_default())
}

#[expect(clippy::expect_used, reason = "the keys of this module are short and contain no NUL")]
fn key(text: &str) -> Key {
    Key::new(text).expect("the key of a part is valid")
}
