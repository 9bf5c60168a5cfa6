//! A digest of a key's content that allows for expiry.

use std::collections::BTreeMap;

use anyhow::Context;
use crc_fast::CrcAlgorithm;
use kvstore_types::{
    DecodeError, Revision,
    encoding::{Reader as _, Writer as _},
};
use serde_json::value::RawValue;

use crate::export::line::INVALID_ENTRY;

/// A time in Unix milliseconds.
pub(super) type Millis = u64;

/// The deadline of content without a TTL.
const NEVER: Millis = Millis::MAX;

/// The sum of the digests of a key's parts, for each time at which parts expire. A part is a whole
/// value or one field of a hash. A missing key has no parts, so it equals a key that has expired.
#[derive(Debug, Default)]
pub(super) struct Fingerprint(BTreeMap<Millis, u64>);

impl Fingerprint {
    /// Returns the fingerprint of a value that expires as a whole.
    pub(super) fn of_value(bytes: &[u8], expires_at: Option<&str>) -> anyhow::Result<Self> {
        // Every exported entry needs this digest. It is never summed, so a checksum is enough.
        let digest = crc_fast::checksum(CrcAlgorithm::Crc64Nvme, bytes);
        Ok(Self(BTreeMap::from([(deadline(expires_at)?, digest)])))
    }

    /// Returns the fingerprint of a value that changes with every write.
    pub(super) fn of_revision(
        revision: Revision,
        expires_at: Option<&str>,
    ) -> anyhow::Result<Self> {
        Self::of_value(&revision.0.to_le_bytes(), expires_at)
    }

    /// Adds the elements of a hash, whose key expires at `expires_at`.
    pub(super) fn add_elements(
        &mut self,
        elements: &[Box<RawValue>],
        expires_at: Option<&str>,
    ) -> anyhow::Result<()> {
        let key_deadline = deadline(expires_at)?;
        for element in elements {
            let strings: Vec<String> =
                serde_json::from_str(element.get()).context(INVALID_ENTRY)?;
            let ([name, value], time) = strings.split_first_chunk().context(INVALID_ENTRY)?;
            let field_deadline = time.first().map_or(Ok(NEVER), |time| time.parse());
            let deadline = key_deadline.min(field_deadline.context(INVALID_ENTRY)?);
            self.add_field(deadline, name, value);
        }
        Ok(())
    }

    /// Returns the fingerprint of a hash in which no field has a TTL.
    pub(super) fn of_fields(
        fields: &BTreeMap<String, String>,
        expires_at: Option<&str>,
    ) -> anyhow::Result<Self> {
        let deadline = deadline(expires_at)?;
        let mut fingerprint = Self::default();
        for (name, value) in fields {
            fingerprint.add_field(deadline, name, value);
        }
        Ok(fingerprint)
    }

    fn add_field(&mut self, deadline: Millis, name: &str, value: &str) {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&(name.len() as u64).to_le_bytes());
        hasher.update(name.as_bytes());
        hasher.update(value.as_bytes());
        let [a, b, c, d, e, f, g, h, ..] = *hasher.finalize().as_bytes();

        let sum = self.0.entry(deadline).or_default();
        *sum = sum.wrapping_add(u64::from_le_bytes([a, b, c, d, e, f, g, h]));
    }

    /// Returns the number of different deadlines, which determines the size.
    pub(super) fn deadlines(&self) -> usize {
        self.0.len()
    }

    /// Returns whether both have the same parts, apart from those that expire by `time`.
    pub(super) fn equals_after(&self, other: &Self, time: Millis) -> bool {
        self.0.range(time + 1..).eq(other.0.range(time + 1..))
    }

    pub(super) fn has_expiry_until(&self, time: Millis) -> bool {
        self.0.first_key_value().is_some_and(|(deadline, _)| *deadline <= time)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.0.len() as u64);
        for (deadline, sum) in &self.0 {
            out.put_varint(*deadline);
            out.extend(sum.to_le_bytes());
        }
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Result<Self, DecodeError> {
        let mut parts = BTreeMap::new();
        for _ in 0..bytes.take_varint()? {
            parts.insert(bytes.take_varint()?, u64::from_le_bytes(bytes.take_array()?));
        }
        Ok(Self(parts))
    }
}

fn deadline(expires_at: Option<&str>) -> anyhow::Result<Millis> {
    let Some(text) = expires_at else { return Ok(NEVER) };
    let time: jiff::Timestamp = text.parse().context(INVALID_ENTRY)?;
    Millis::try_from(time.as_millisecond()).context(INVALID_ENTRY)
}
