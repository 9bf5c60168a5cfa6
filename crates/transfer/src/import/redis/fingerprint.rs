//! Summarizes the content of a Redis key, so that two readings of it can be compared.
//!
//! Tracking reports an expiry like a write, and does not name the database of a key. Only a comparison
//! shows whether a reported key has really changed.

use std::{
    hash::{BuildHasher as _, Hash},
    io::{self, Read, Write},
};

use foldhash::quality::FixedState;
use kvstore_storage::{Clock as _, SystemClock};
use kvstore_types::{CollectionKind, GroupRecord, Key};

use super::{
    expiry_mode::ExpiryMode,
    visitor::{CollectionTrailer, RedisElement, RedisKey},
};
use crate::limits::REDIS_CLOCK_DIFFERENCE_MS_MAX;

const NEVER: i64 = i64::MAX;

/// The content that a copy has found under one key. A key that does not exist has no reading.
pub(super) struct KeyReading {
    pub(super) key: RedisKey,
    pub(super) state: KeyState,
}

pub(super) enum KeyState {
    Stored(Fingerprint),
    /// The key is still in Redis, but its expiry time has passed.
    Expired,
    /// The key cannot be copied, for this reason.
    Skipped(String),
}

impl KeyState {
    pub(super) const fn fingerprint(&self) -> Option<&Fingerprint> {
        if let Self::Stored(fingerprint) = self { Some(fingerprint) } else { None }
    }
}

/// The hashes of elements are added up, because a scan returns them in any order.
#[derive(Debug, Clone)]
pub(super) struct Fingerprint {
    /// `None` for a string.
    pub(super) kind: Option<CollectionKind>,
    element_count: u32,
    /// The approximate size of the content.
    pub(super) bytes: u32,
    deadline: i64,
    /// The sum for the elements that last as long as the key.
    lasting: u64,
    /// The deadline and the hash of each field that has a TTL.
    fields: Vec<(i64, u64)>,
    pub(super) groups: GroupsDigest,
}

/// Summarizes the parts of a stream that change without a report. It omits the times, which are derived
/// from the moment of the reading.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct GroupsDigest(u64);

impl GroupsDigest {
    pub(super) fn add_record(&mut self, record: &GroupRecord) {
        match record {
            GroupRecord::Stream { entries_added, max_deleted_entry_id } => {
                self.add((entries_added, max_deleted_entry_id));
            }
            GroupRecord::Group { name, last_delivered_id, entries_read } => {
                self.add((name, last_delivered_id, entries_read));
            }
            GroupRecord::Consumer { group, name, .. } => self.add((group, name)),
            GroupRecord::Pending { group, consumer, id, deliveries, .. } => {
                self.add((group, consumer, id, deliveries));
            }
            other => self.add(format!("{other:?}")),
        }
    }

    pub(super) fn add_trailer(&mut self, trailer: CollectionTrailer) {
        self.add(trailer.last_id);
    }

    fn add(&mut self, content: impl Hash) {
        self.0 = self.0.wrapping_add(FixedState::default().hash_one(content));
    }
}

/// The part of a key that has not expired at some time.
struct Remainder {
    sum: u64,
    deadline_sum: i128,
    deadline_count: u64,
}

impl Fingerprint {
    pub(super) fn new(key: &RedisKey, kind: Option<CollectionKind>) -> Self {
        let deadline = key.expires_at_millis.unwrap_or(NEVER);
        let groups = GroupsDigest::default();
        Self { kind, element_count: 0, bytes: 0, deadline, lasting: 0, fields: Vec::new(), groups }
    }

    pub(super) fn add_string(&mut self, value: &[u8]) {
        self.count(value.len());
        self.add(value);
    }

    fn count(&mut self, bytes: usize) {
        self.element_count = self.element_count.saturating_add(1);
        self.bytes = self.bytes.saturating_add(bytes.try_into().unwrap_or(u32::MAX));
    }

    pub(super) fn add(&mut self, content: impl Hash) {
        self.lasting = self.lasting.wrapping_add(self.hash(content));
    }

    pub(super) fn add_element(&mut self, element: &RedisElement) {
        self.count(element.bytes());
        match element {
            RedisElement::Member(member) if self.kind == Some(CollectionKind::List) => {
                self.add((self.element_count, member));
            }
            RedisElement::Member(member) => self.add(member),
            RedisElement::Field(name, value) => self.add((name, value)),
            RedisElement::ExpiringField(name, value, deadline) => {
                self.fields.push((*deadline, self.hash((name, value))));
            }
            RedisElement::Scored(member, score) => self.add((member, score.to_bits())),
            RedisElement::Entry(id, fields) => self.add((id, fields)),
        }
    }

    /// Forgets the elements, because the collection is read again.
    pub(super) fn restart(&mut self) {
        self.element_count = 0;
        self.bytes = 0;
        self.lasting = 0;
        self.fields.clear();
    }

    fn hash(&self, content: impl Hash) -> u64 {
        FixedState::default().hash_one((self.kind.map(CollectionKind::name), content))
    }

    pub(super) const fn has_field_ttls(&self) -> bool {
        !self.fields.is_empty()
    }

    /// Returns whether a part of the key outlasts this time by more than the clocks may differ.
    pub(super) fn outlasts(&self, now_millis: i64) -> bool {
        self.remainder(now_millis.saturating_add_unsigned(REDIS_CLOCK_DIFFERENCE_MS_MAX)).is_some()
    }

    /// Returns whether two readings differ in anything but expiries. `None` stands for a missing key.
    pub(super) fn differ(
        earlier: Option<&Self>,
        later: Option<&Self>,
        now_millis: i64,
        expiry_mode: ExpiryMode,
    ) -> bool {
        // The clock of Redis may be ahead, so whatever expires soon may already be gone.
        let cutoff = now_millis.saturating_add_unsigned(REDIS_CLOCK_DIFFERENCE_MS_MAX);
        let remainder = |reading: Option<&Self>| reading?.remainder(cutoff);

        let (earlier, later) = match (remainder(earlier), remainder(later)) {
            (Some(earlier), Some(later)) => (earlier, later),
            (earlier, later) => return earlier.is_some() || later.is_some(),
        };
        let tolerance = match expiry_mode {
            ExpiryMode::AbsoluteTimes => 0,
            // Each reading derives its deadlines from the time at which a reply has arrived.
            ExpiryMode::RemainingTtls => earlier.deadline_count * REDIS_CLOCK_DIFFERENCE_MS_MAX,
        };
        earlier.sum != later.sum
            || earlier.deadline_sum.abs_diff(later.deadline_sum) > u128::from(tolerance)
    }

    fn remainder(&self, cutoff: i64) -> Option<Remainder> {
        let mut remainder =
            Remainder { sum: self.lasting, deadline_sum: self.deadline.into(), deadline_count: 1 };
        for (deadline, hash) in self.fields.iter().filter(|(deadline, _)| *deadline > cutoff) {
            remainder.sum = remainder.sum.wrapping_add(*hash);
            remainder.deadline_sum += i128::from(*deadline);
            remainder.deadline_count += 1;
        }

        let is_left = self.deadline > cutoff && remainder.sum != 0;
        is_left.then_some(remainder)
    }

    /// Writes the parts that a comparison needs.
    pub(super) fn write(&self, out: &mut impl Write) -> io::Result<()> {
        out.write_all(&(self.fields.len() as u64).to_le_bytes())?;
        for (deadline, hash) in [(self.deadline, self.lasting)].iter().chain(&self.fields) {
            out.write_all(&deadline.to_le_bytes())?;
            out.write_all(&hash.to_le_bytes())?;
        }
        Ok(())
    }

    pub(super) fn read(input: &mut impl Read) -> io::Result<Self> {
        let field_count = read_number(input)?;
        let mut read_pair = || Ok((read_number(input)?.cast_signed(), read_number(input)?));

        let (deadline, lasting) = read_pair()?;
        let fields = (0..field_count).map(|_| read_pair()).collect::<io::Result<_>>()?;
        let groups = GroupsDigest::default();
        Ok(Self { kind: None, element_count: 0, bytes: 0, deadline, lasting, fields, groups })
    }
}

pub(super) fn now_millis() -> i64 {
    SystemClock::default().now().as_micros() / 1_000
}

/// Returns whether an expiry time may have passed on a server whose clock is ahead.
pub(super) fn expires_soon(expires_at_millis: Option<i64>) -> bool {
    let cutoff = now_millis().saturating_add_unsigned(REDIS_CLOCK_DIFFERENCE_MS_MAX);
    expires_at_millis.is_some_and(|at| at <= cutoff)
}

/// Returns a hash that stands for a stored key in a large set.
pub(super) fn key_hash(key: &Key) -> u64 {
    FixedState::default().hash_one(key.as_str())
}

pub(super) fn read_number(input: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    input.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}
