//! Idempotency records, which let a retried request receive its original response. A record does
//! not store the written values, because the response can be rebuilt from the retried request.
//!
//! A *replay* rebuilds that response from the record and the retried batch. The record therefore
//! holds only what the batch cannot provide, such as versions, kept expiry times and the results of
//! increments. Those results form the *memo*. A record uses the long format only if it has a memo
//! or a kept expiry time.

mod memo;

use bytes::Bytes;

use self::memo::{decode_increment_results, encode_increment_results};
use crate::{
    Applied, DecodeError, Expiry, Header, Item, ItemOutcome, Kind, Mutation, Patch, RequestHash,
    Revision, Timestamp, Value, WriteBatch,
    encoding::{Reader as _, Writer as _},
    limits::IDEMPOTENCY_KEPT_SECONDS,
};

/// The layout of a stored record. The discriminant is the record's first byte.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Short = 1,
    /// Adds an expiry after each item, and the memo at the end.
    Long = 2,
}

impl Format {
    const fn from_byte(byte: u8) -> Result<Self, DecodeError> {
        match byte {
            1 => Ok(Self::Short),
            2 => Ok(Self::Long),
            other => Err(DecodeError::UnknownFormat(other)),
        }
    }
}

/// The recorded outcome of one batch item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordedItem {
    /// The effect of the item on its key.
    pub kind: Kind,
    /// The version after the write, or 0 if the item did not store a value.
    pub version: u64,
    /// The creation time of the entry, which is needed to rebuild the response to an update.
    pub created_at: Timestamp,
    /// The expiry time if the write preserved the existing expiry, because it cannot then be
    /// derived from the request.
    pub kept_expiry: Option<Timestamp>,
}

impl RecordedItem {
    fn of(outcome: &ItemOutcome, item: &Item) -> Self {
        let kind = outcome.kind;
        let Some(header) = outcome.header else {
            return Self { kind, version: 0, created_at: Timestamp::ZERO, kept_expiry: None };
        };

        let kept_expiry = if item.mutation.keeps_expiry() { header.expires_at } else { None };
        Self { kind, version: header.version, created_at: header.created_at, kept_expiry }
    }

    /// Reads one item of a record. Only the long format has an expiry, in which zero means none.
    fn decode(bytes: &mut &[u8], format: Format) -> Result<Self, DecodeError> {
        let kind = Kind::from_byte(bytes.take_u8()?).ok_or(DecodeError::OutOfRange)?;
        let version = bytes.take_varint()?;
        let created_at = bytes.take_time()?;

        let kept_expiry = match format {
            Format::Short => None,
            Format::Long => Some(bytes.take_time()?).filter(|time| *time != Timestamp::ZERO),
        };
        Ok(Self { kind, version, created_at, kept_expiry })
    }
}

/// The record of an applied batch. It is stored in the same transaction as the batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdempotencyRecord {
    /// The hash of the original request.
    pub hash: RequestHash,
    /// The revision of the batch.
    pub revision: Revision,
    /// The timestamp of the batch.
    pub stamp: Timestamp,
    /// The outcome of each batch item, in item order.
    pub items: Vec<RecordedItem>,
    /// The results of the batch's increments, which cannot be derived from the request, separated
    /// by commas.
    pub memo: Bytes,
}

impl IdempotencyRecord {
    /// Creates the record for a batch that has just been applied.
    #[must_use]
    pub fn of(hash: RequestHash, batch: &WriteBatch, applied: &Applied) -> Self {
        let outcomes = applied.items.iter().zip(batch.items());
        let items = outcomes.map(|(outcome, item)| RecordedItem::of(outcome, item)).collect();

        let increments = applied.values.iter().filter(|(index, _)| {
            batch.items().get(*index).is_some_and(|item| item.mutation.is_increment())
        });
        let memo = encode_increment_results(increments.map(|(_, value)| value)).into();

        Self { hash, revision: applied.revision, stamp: applied.stamp, items, memo }
    }

    /// Returns whether the record has not yet expired when the store clock reads `now`.
    #[must_use]
    pub fn is_live(&self, now: Timestamp) -> bool {
        now < self.stamp.plus_seconds(IDEMPOTENCY_KEPT_SECONDS)
    }

    /// Rebuilds the original outcome. The caller must already have compared the hashes to verify
    /// that `batch` matches this record.
    #[must_use]
    pub fn replay(&self, batch: &WriteBatch) -> Applied {
        let increments = batch.items().iter().filter(|item| item.mutation.is_increment()).count();
        let mut results = decode_increment_results(&self.memo, increments).into_iter();

        let mut items = Vec::with_capacity(self.items.len());
        let mut values = Vec::new();
        for (index, (recorded, item)) in self.items.iter().zip(batch.items()).enumerate() {
            let result = if item.mutation.is_increment() { results.next() } else { None };
            items.push(self.replay_item(recorded, &item.mutation, result.as_ref()));
            if let Some(result) = result {
                values.push((index, result));
            }
        }

        Applied { revision: self.revision, stamp: self.stamp, items, values, replayed: true }
    }

    /// Encodes the record for storage.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let has_kept_expiry = self.items.iter().any(|item| item.kept_expiry.is_some());
        let format =
            if has_kept_expiry || !self.memo.is_empty() { Format::Long } else { Format::Short };

        let mut out = Vec::with_capacity(64 + self.items.len() * 12);
        out.push(format as u8);
        out.extend_from_slice(&self.hash.0);
        out.put_varint(self.revision.0);
        out.put_time(self.stamp);
        out.put_varint(self.items.len() as u64);

        for item in &self.items {
            out.push(item.kind.as_byte());
            out.put_varint(item.version);
            out.put_time(item.created_at);
            if format == Format::Long {
                out.put_time(item.kept_expiry.unwrap_or(Timestamp::ZERO));
            }
        }

        if format == Format::Long {
            out.extend_from_slice(&self.memo);
        }
        out
    }

    /// Decodes a stored record.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid record in a supported format.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, DecodeError> {
        let bytes = &mut bytes;
        let format = Format::from_byte(bytes.take_u8()?)?;

        let hash = RequestHash(bytes.take_array()?);
        let revision = Revision(bytes.take_varint()?);
        let stamp = bytes.take_time()?;
        let count = bytes.take_varint()?;
        let items =
            (0..count).map(|_| RecordedItem::decode(bytes, format)).collect::<Result<_, _>>()?;

        // The memo is the rest of the record.
        let memo = match format {
            Format::Long => Bytes::copy_from_slice(bytes),
            Format::Short if bytes.is_empty() => Bytes::new(),
            Format::Short => return Err(DecodeError::TrailingBytes),
        };
        Ok(Self { hash, revision, stamp, items, memo })
    }

    /// Rebuilds the outcome of one item. `result` is the new value if the item is an increment.
    fn replay_item(
        &self,
        recorded: &RecordedItem,
        mutation: &Mutation,
        result: Option<&Value>,
    ) -> ItemOutcome {
        let header = match mutation {
            Mutation::Put { value, ttl } => {
                Some(self.header(recorded, value.len(), Expiry::Set(*ttl)))
            }
            Mutation::Update { value } => Some(self.header(recorded, value.len(), Expiry::Keep)),
            Mutation::Patch(Patch { expiry, .. }) => {
                // The result of any other patch is not recorded, so its length is given as 0.
                let value_len = result.map_or(0, Value::len);
                Some(self.header(recorded, value_len, *expiry))
            }
            Mutation::Delete | Mutation::Check => None,
        };
        ItemOutcome { kind: recorded.kind, header }
    }

    /// Rebuilds the header that an item has stored.
    fn header(&self, recorded: &RecordedItem, value_len: usize, expiry: Expiry) -> Header {
        let expires_at = match expiry {
            Expiry::Keep => recorded.kept_expiry,
            Expiry::Set(ttl) => ttl.map(|ttl| ttl.expires_at(self.stamp)),
        };

        Header {
            version: recorded.version,
            revision: self.revision,
            created_at: recorded.created_at,
            updated_at: self.stamp,
            expires_at,
            value_len: value_len as u64,
        }
    }
}
