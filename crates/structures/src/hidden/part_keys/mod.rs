//! The keys of *parts*, which are the hidden entries that hold the trees of paged collections and
//! the service's other data.
//!
//! All parts share a reserved prefix that sorts after nearly all other keys. It is followed by:
//!
//! - `c` for the last value of `notify-keyspace-events` that a node on PostgreSQL has set,
//! - `eTIMEHASH` for the [reminder](crate::collections::field_ttls::reminders) of a hash with field
//!   TTLs,
//! - `f` and `fd` for the [function libraries](crate::hidden::function_libraries) and their digest,
//! - `mrest` and `mredis` for the markers that record who has written to database 0,
//! - `oID` for the owner record of a tree, whose value is the key of its head,
//! - `tID.N` for a page or an overflow value,
//! - `tID:HASH` for the index entry of a member, whose value is the member's sort key,
//! - `iHASH` for the idempotency record of an append,
//! - `sHASH` for the head of a *staged* collection, which stays hidden while appends build it,
//! - `nHASH` for the [original name](crate::hidden::long_names) of a shortened key.
//!
//! `ID` and `HASH` have 32 hexadecimal digits, `TIME` has 12, and `N` has as many as it needs. The
//! prefix is specific enough that no key of a user has it by accident.

mod hex;

use std::{
    hash::{Hash, Hasher},
    sync::LazyLock,
};

use arrayvec::ArrayString;
use kvstore_storage::PART_PREFIX as PREFIX;
use kvstore_types::{Key, KeyRange};

use self::hex::{is_hex, push_hex};

/// The greatest key that sorts before all parts. It is reserved itself, and never stored.
pub(crate) static BEFORE_PARTS: LazyLock<Key> = LazyLock::new(|| key(PREFIX));
/// The smallest key that sorts after all parts. The prefix ends with `:`, and `;` follows `:`.
pub(crate) static AFTER_PARTS: LazyLock<Key> = LazyLock::new(|| key(&PREFIX.replace(':', ";")));

pub static LIBRARIES_KEY: LazyLock<Key> = LazyLock::new(|| key(&[PREFIX, "f"].concat()));
pub static LIBRARIES_DIGEST_KEY: LazyLock<Key> = LazyLock::new(|| key(&[PREFIX, "fd"].concat()));
pub static EVENT_FLAGS_KEY: LazyLock<Key> = LazyLock::new(|| key(&[PREFIX, "c"].concat()));
pub static REST_MARKER_KEY: LazyLock<Key> = LazyLock::new(|| key(&[PREFIX, "mrest"].concat()));
pub static REDIS_MARKER_KEY: LazyLock<Key> = LazyLock::new(|| key(&[PREFIX, "mredis"].concat()));

/// Returns whether a key is reserved for the parts of collections.
#[inline]
pub fn is_part(key: &str) -> bool {
    key.starts_with(PREFIX)
}

/// Returns whether a key is that of a member's index entry.
pub(crate) fn is_index_entry(key: &str) -> bool {
    key.strip_prefix(PREFIX).is_some_and(|name| name.starts_with('t') && name.contains(':'))
}

/// The random ID of a tree. It is never reused, even if a key gets a new collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TreeId(ArrayString<32>);

/// The digits are random, so a few of them are enough.
impl Hash for TreeId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // An ID has 32 digits, so the default is never used.
        let start = self.0.as_bytes().first_chunk().map_or(0, |start| u64::from_le_bytes(*start));
        state.write_u64(start);
    }
}

impl TreeId {
    pub fn random() -> Result<Self, getrandom::Error> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes)?;

        let mut digits = ArrayString::new();
        push_hex(&mut digits, u128::from_le_bytes(bytes), 32);
        Ok(Self(digits))
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let digits = ArrayString::from(text).ok()?;
        (digits.is_full() && is_hex(text)).then_some(Self(digits))
    }

    pub fn from_owner_key(key: &Key) -> Option<Self> {
        Self::parse(key.as_str().strip_prefix(PREFIX)?.strip_prefix('o')?)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn owner_key(&self) -> Key {
        key(&[PREFIX, "o", self.as_str()].concat())
    }

    pub(crate) fn part_key(&self, number: u64) -> Key {
        // Each hexadecimal digit holds four bits. The number 0 has no logarithm, and one digit.
        let digits = number.checked_ilog2().unwrap_or(0) as usize / 4 + 1;
        self.key_with('.', number.into(), digits)
    }

    pub(crate) fn index_key(&self, member_hash: u128) -> Key {
        self.key_with(':', member_hash, 32)
    }

    /// Returns the range of the index entries.
    pub(crate) fn index(&self) -> KeyRange {
        KeyRange::prefix(&[PREFIX, "t", self.as_str(), ":"].concat())
    }

    /// Returns the range of all parts of the tree except its owner record.
    pub fn parts(&self) -> KeyRange {
        KeyRange::prefix(&[PREFIX, "t", self.as_str()].concat())
    }

    /// Returns the key `tID`, followed by `separator` and `digits` hexadecimal digits of `number`.
    #[inline(always)]
    fn key_with(&self, separator: char, number: u128, digits: usize) -> Key {
        // The 66 bytes hold `t`, the 32 digits of the ID, the separator and up to 32 more digits.
        let mut text = ArrayString::<{ PREFIX.len() + 66 }>::new();
        text.push_str(PREFIX);
        text.push('t');
        text.push_str(&self.0);
        text.push(separator);
        push_hex(&mut text, number, digits);

        key(&text)
    }
}

/// Reverses [`TreeId::index_key`].
pub(crate) fn member_hash_of(index_key: &Key) -> Option<u128> {
    u128::from_str_radix(index_key.as_str().rsplit(':').next()?, 16).ok()
}

/// Returns the range of the owner records of all trees.
pub fn owner_keys() -> KeyRange {
    KeyRange::prefix(&[PREFIX, "o"].concat())
}

/// Returns the key of a reminder. Reminders sort by the time at which they are due.
pub fn reminder_key(due_ms: u64, key_hash: u128) -> Key {
    // The 45 bytes hold `e`, the 12 digits of the time and the 32 digits of the hash.
    let mut text = ArrayString::<{ PREFIX.len() + 45 }>::new();
    text.push_str(PREFIX);
    text.push('e');
    push_hex(&mut text, due_ms.into(), 12);
    push_hex(&mut text, key_hash, 32);

    key(&text)
}

/// Returns the range of all reminders.
pub fn reminder_keys() -> KeyRange {
    KeyRange::prefix(&[PREFIX, "e"].concat())
}

/// Returns the range of the reminders that are due at this time.
pub fn reminder_keys_until(now_ms: u64) -> KeyRange {
    let all = reminder_keys();
    // `up_to` fails only for a key before the range, and every reminder key is inside it.
    all.up_to(&reminder_key(now_ms, u128::MAX)).unwrap_or(all)
}

pub fn idempotency_record_key(idempotency_key: &str) -> Key {
    key(&format!("{PREFIX}i{:032x}", hash(idempotency_key.as_bytes())))
}

pub fn staged_head_key(target: &Key, id: &str) -> Key {
    key(&format!("{PREFIX}s{:032x}", hash(&[target.as_bytes(), b"\0", id.as_bytes()].concat())))
}

pub fn is_staged_head(key: &str) -> bool {
    key.strip_prefix(PREFIX).is_some_and(|rest| rest.starts_with('s'))
}

pub fn name_record_key(shortened: &Key) -> Key {
    key(&format!("{PREFIX}n{:032x}", hash(shortened.as_bytes())))
}

/// Returns the range of all name records.
pub fn name_record_keys() -> KeyRange {
    KeyRange::prefix(&[PREFIX, "n"].concat())
}

/// Returns a hash that is strong enough to stand in for the bytes.
pub fn hash(bytes: &[u8]) -> u128 {
    let mut prefix = [0; size_of::<u128>()];
    for (kept, byte) in prefix.iter_mut().zip(blake3::hash(bytes).as_bytes()) {
        *kept = *byte;
    }
    u128::from_le_bytes(prefix)
}

#[expect(clippy::expect_used, reason = "the keys of this module are short and contain no NUL")]
fn key(text: &str) -> Key {
    Key::new(text).expect("the key of a part is valid")
}
