//! Idempotency: a repeated request gets its first answer again. The record holds no values; the answer is rebuilt from the request.

use bytes::Bytes;

use crate::{
    Applied, DecodeError, Expiry, Header, Item, ItemOutcome, Kind, MediaType, Mutation, Patch,
    RequestHash, Revision, Timestamp, Ttl, Value, WriteBatch,
    encoding::{Reader, Writer},
    limits::IDEMPOTENCY_KEPT_SECONDS,
};

/// What one item of a recorded batch did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordedItem {
    /// What happened to the key.
    pub kind: Kind,
    /// The version after the write; 0 where the key is absent after it.
    pub version: u64,
    /// When the entry was created: an update's answer can't be rebuilt without it.
    pub created_at: Timestamp,
    /// When it expires, if the write left that as it was: then the request does not tell it.
    pub kept_expiry: Option<Timestamp>,
}

/// The record of an applied batch, kept in the batch's own transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdempotencyRecord {
    /// The hash of the mutations it was made for.
    pub hash: RequestHash,
    /// The revision of the batch.
    pub revision: Revision,
    /// The stamp of the batch.
    pub stamp: Timestamp,
    /// An item for each of the batch's, in their order.
    pub items: Vec<RecordedItem>,
    /// The numbers that increments came to, with commas between them: no request tells them. One that is a text stands in quotes, so that a
    /// version that counts JSON alone shows the same. If such texts have media types, these follow: a line for each text.
    pub memo: Bytes,
}

impl IdempotencyRecord {
    const FORMAT: u8 = 1;
    /// The same with the expiry behind each item, and the memo at the end.
    const LONG_FORMAT: u8 = 2;

    /// The record of a batch that has just been applied.
    #[must_use]
    pub fn of(hash: RequestHash, batch: &WriteBatch, applied: &Applied) -> Self {
        let recorded = |(outcome, item): (&ItemOutcome, &Item)| RecordedItem {
            kind: outcome.kind,
            version: outcome.header.map_or(0, |header| header.version),
            created_at: outcome.header.map_or(Timestamp::ZERO, |header| header.created_at),
            kept_expiry: outcome
                .header
                .filter(|_| item.mutation.keeps_expiry())
                .and_then(|header| header.expires_at),
        };
        let items = applied.items.iter().zip(batch.items()).map(recorded).collect();
        let is_increment = |index: usize| {
            batch.items().get(index).is_some_and(|item| item.mutation.is_increment())
        };
        let numbers =
            applied.values.iter().filter(|(index, _)| is_increment(*index)).map(|(_, value)| value);
        Self {
            hash,
            revision: applied.revision,
            stamp: applied.stamp,
            items,
            memo: encode_increment_results(numbers).into(),
        }
    }

    /// Whether the record still counts at this store time.
    #[must_use]
    pub fn is_live(&self, now: Timestamp) -> bool {
        now < self.stamp.plus_seconds(IDEMPOTENCY_KEPT_SECONDS)
    }

    /// The first answer again. `batch` must be the one that the record was made for: its hash was compared.
    #[must_use]
    pub fn replay(&self, batch: &WriteBatch) -> Applied {
        let increments = batch.items().iter().filter(|item| item.mutation.is_increment()).count();
        let mut numbers = decode_increment_results(&self.memo, increments).into_iter();
        let (mut items, mut values) = (Vec::with_capacity(self.items.len()), Vec::new());
        for (index, (recorded, item)) in self.items.iter().zip(batch.items()).enumerate() {
            let expiry_for = |ttl: Option<Ttl>| ttl.map(|ttl| ttl.expires_at(self.stamp));
            let stored = match &item.mutation {
                Mutation::Put { value, ttl } => Some((value.len(), expiry_for(*ttl))),
                Mutation::Update { value } => Some((value.len(), recorded.kept_expiry)),
                Mutation::Patch(Patch { expiry, .. }) => {
                    let number = if item.mutation.is_increment() { numbers.next() } else { None };
                    let length = number.as_ref().map_or(0, Value::len);
                    values.extend(number.map(|number| (index, number)));
                    Some((
                        length,
                        if let Expiry::Set(ttl) = expiry {
                            expiry_for(*ttl)
                        } else {
                            recorded.kept_expiry
                        },
                    ))
                }
                Mutation::Delete | Mutation::Check => None,
            };
            let header = stored.map(|(length, expires_at)| Header {
                version: recorded.version,
                revision: self.revision,
                created_at: recorded.created_at,
                updated_at: self.stamp,
                expires_at,
                value_len: length as u64,
            });
            items.push(ItemOutcome { kind: recorded.kind, header });
        }
        Applied { revision: self.revision, stamp: self.stamp, items, values, replayed: true }
    }

    /// The record in its stored form.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let is_long =
            !self.memo.is_empty() || self.items.iter().any(|item| item.kept_expiry.is_some());
        let mut out = Vec::with_capacity(64 + self.items.len() * 12);
        out.push(if is_long { Self::LONG_FORMAT } else { Self::FORMAT });
        out.extend_from_slice(&self.hash.0);
        out.put_varint(self.revision.0);
        out.put_time(self.stamp);
        out.put_varint(self.items.len() as u64);
        for item in &self.items {
            out.push(item.kind.as_byte());
            out.put_varint(item.version);
            out.put_time(item.created_at);
            if is_long {
                out.put_time(item.kept_expiry.unwrap_or(Timestamp::ZERO));
            }
        }
        if is_long {
            out.extend_from_slice(&self.memo);
        }
        out
    }

    /// Reads a stored record.
    ///
    /// # Errors
    /// The bytes are not a record of a format that this version knows.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, DecodeError> {
        let bytes = &mut bytes;
        let is_long = match bytes.take_u8()? {
            Self::FORMAT => false,
            Self::LONG_FORMAT => true,
            other => return Err(DecodeError::UnknownFormat(other)),
        };
        let hash = RequestHash(bytes.take_array()?);
        let revision = Revision(bytes.take_varint()?);
        let stamp = bytes.take_time()?;
        let count = bytes.take_varint()?;
        let items = (0..count)
            .map(|_| {
                Ok(RecordedItem {
                    kind: Kind::from_byte(bytes.take_u8()?).ok_or(DecodeError::OutOfRange)?,
                    version: bytes.take_varint()?,
                    created_at: bytes.take_time()?,
                    kept_expiry: if is_long {
                        Some(bytes.take_time()?).filter(|at| *at != Timestamp::ZERO)
                    } else {
                        None
                    },
                })
            })
            .collect::<Result<_, DecodeError>>()?;
        let memo =
            if is_long { Bytes::copy_from_slice(std::mem::take(bytes)) } else { Bytes::new() };
        if bytes.is_empty() {
            Ok(Self { hash, revision, stamp, items, memo })
        } else {
            Err(DecodeError::TrailingBytes)
        }
    }
}

fn encode_increment_results<'a>(numbers: impl Iterator<Item = &'a Value>) -> Vec<u8> {
    let (mut memo, mut types, mut has_types) = (Vec::new(), Vec::new(), false);
    for (index, number) in numbers.enumerate() {
        let (bytes, media_type) = (&number.bytes, &number.media_type);
        if index > 0 {
            memo.push(b',');
        }
        if media_type.as_ref().is_some_and(MediaType::is_json) {
            memo.extend_from_slice(bytes);
            continue;
        }
        memo.extend([&b"\""[..], bytes, b"\""].concat());
        if let Some(media_type) = media_type {
            types.extend_from_slice(media_type.as_str().as_bytes());
            has_types = true;
        }
        types.push(b'\n');
    }
    if has_types {
        memo.push(b',');
        memo.extend(types);
    }
    memo
}

/// The values that a memo tells of so many increments.
fn decode_increment_results(memo: &Bytes, increments: usize) -> Vec<Value> {
    let mut parts = memo.splitn(increments + 1, |byte| *byte == b',');
    let numbers: Vec<_> = parts.by_ref().take(increments).collect();
    let mut types = parts.next().unwrap_or_default().split(|byte| *byte == b'\n');
    let value = |number: &[u8]| match number
        .strip_prefix(b"\"")
        .and_then(|text| text.strip_suffix(b"\""))
    {
        Some(text) => {
            let media_type =
                types.next().and_then(|name| MediaType::new(std::str::from_utf8(name).ok()?).ok());
            Value::from_stored(memo.slice_ref(text), media_type)
        }
        None => Value::from_stored(memo.slice_ref(number), Some(MediaType::json())),
    };
    numbers.into_iter().map(value).collect()
}
