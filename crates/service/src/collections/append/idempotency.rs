//! Recognizes the retry of an append by its idempotency key. The first attempt stores an
//! idempotency record in its own transaction. The key cannot be attached to the batch instead,
//! because a transaction shares its batch with other requests.

use bytes::Bytes;
use kvstore_structures::{
    ServiceError, TransactionView, ViewError, part_keys::idempotency_record_key,
};
use kvstore_types::{Key, Revision, Ttl, limits::IDEMPOTENCY_KEPT_SECONDS};

/// The result of looking up an append's idempotency key.
pub(super) enum Attempt {
    /// The append has not been applied yet, and must write the record with this key.
    First { record_key: Key },
    /// The append has been applied, and has left the collection with this length. Its record
    /// has the same revision as the write of the collection.
    Retry { length: u64, revision: Option<Revision> },
}

/// Returns the key of the record for an append to `key`. A key cannot contain NUL, so the
/// combination of the two names is unambiguous.
pub(super) fn record_key(key: &Key, idempotency_key: &str) -> Key {
    idempotency_record_key(&format!("{}\0{idempotency_key}", key.as_str()))
}

/// Reads the record of an append to `key`. A record holds the hash of a request, followed by the
/// length of the collection after that request. Fails if the idempotency key was used for a
/// different request.
pub(super) fn identify_attempt(
    view: &mut TransactionView,
    key: &Key,
    idempotency_key: &str,
    request_hash: &[u8],
) -> Result<Attempt, ViewError> {
    let record_key = record_key(key, idempotency_key);
    let Some(stored) = view.read_validated_part(&record_key)? else {
        return Ok(Attempt::First { record_key });
    };

    match stored.split_last_chunk() {
        Some((stored_hash, length)) if stored_hash == request_hash => {
            let revision = view.stored_revision(&record_key);
            Ok(Attempt::Retry { length: u64::from_le_bytes(*length), revision })
        }
        _ => Err(ServiceError::IdempotencyMismatch.into()),
    }
}

pub(super) fn write_record(
    view: &mut TransactionView,
    record_key: &Key,
    request_hash: &[u8],
    length: u64,
) -> Result<(), ViewError> {
    let stored = Bytes::from([request_hash, &length.to_le_bytes()].concat());
    let ttl = Ttl::from_seconds(IDEMPOTENCY_KEPT_SECONDS).ok();
    view.write_part(record_key, Some(stored), ttl)
}
