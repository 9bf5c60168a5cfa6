//! Recognizes the retry of an append by its idempotency key. The first attempt stores an
//! idempotency record in its own transaction. The key cannot be attached to the batch instead,
//! because a transaction shares its batch with other requests.

use bytes::Bytes;
use kvstore_types::{Key, Ttl, limits::IDEMPOTENCY_KEPT_SECONDS};

use crate::{
    ServiceError, TransactionView, ViewError, collections::part_keys::idempotency_record_key,
};

/// The state of an idempotency record. A record holds the hash of a request, followed by the length
/// of the collection after that request.
enum IdempotencyRecord {
    /// No append has used the record with this key.
    Unused(Key),
    SameRequest {
        length: u64,
    },
    OtherRequest,
}

/// The result of looking up an append's idempotency key.
pub(super) enum Attempt {
    /// The append has not been applied yet, and must write these records.
    First { record_keys: Vec<Key> },
    /// The append has been applied, and has left the collection with this length.
    Retry { length: u64 },
}

/// Reads the records of an append to `key`. Fails if the idempotency key was used for a different
/// request.
pub(super) fn identify_attempt(
    view: &mut TransactionView,
    key: &Key,
    idempotency_key: &str,
    request_hash: &[u8],
) -> Result<Attempt, ViewError> {
    let mut record_keys = Vec::new();

    // The record's name combines the collection's key and the idempotency key. A key cannot
    // contain NUL, so the combination is unambiguous.
    match read_record(view, &format!("{}\0{idempotency_key}", key.as_str()), request_hash)? {
        IdempotencyRecord::Unused(record_key) => record_keys.push(record_key),
        IdempotencyRecord::SameRequest { length } => return Ok(Attempt::Retry { length }),
        IdempotencyRecord::OtherRequest => return Err(ServiceError::IdempotencyMismatch.into()),
    }

    // Earlier versions name the record after the idempotency key alone. That record is also read,
    // for retries during an upgrade. All collections share it, so a different request in that record
    // is not a mismatch. It is written only while a node of such a version may use the store, which
    // ends when field TTLs are enabled.
    let may_have_earlier_nodes = view.check_field_ttls().is_err();
    match read_record(view, idempotency_key, request_hash)? {
        IdempotencyRecord::Unused(record_key) if may_have_earlier_nodes => {
            record_keys.push(record_key);
        }
        IdempotencyRecord::SameRequest { length } => return Ok(Attempt::Retry { length }),
        IdempotencyRecord::Unused(_) | IdempotencyRecord::OtherRequest => {}
    }
    Ok(Attempt::First { record_keys })
}

fn read_record(
    view: &mut TransactionView,
    name: &str,
    request_hash: &[u8],
) -> Result<IdempotencyRecord, ViewError> {
    let record_key = idempotency_record_key(name);
    let Some(stored) = view.read_validated_part(&record_key)? else {
        return Ok(IdempotencyRecord::Unused(record_key));
    };

    Ok(match stored.split_last_chunk() {
        Some((stored_hash, length)) if stored_hash == request_hash => {
            IdempotencyRecord::SameRequest { length: u64::from_le_bytes(*length) }
        }
        _ => IdempotencyRecord::OtherRequest,
    })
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvstore_storage::{Budget, SystemClock, TimeLimits};

    use super::*;
    use crate::{Caller, Service, ServiceLimits};

    #[tokio::test]
    async fn record_of_earlier_versions_is_recognized_but_no_longer_written() {
        let store = kvstore_embedded::open_memory(Arc::new(SystemClock::default()), None).unwrap();
        let limits = ServiceLimits { time: TimeLimits::LONG, ..ServiceLimits::default() };
        let service = Service::new(store, Budget::default(), limits);

        let key = Key::new("list").unwrap();
        let caller = Arc::clone(Caller::unrestricted());
        let attempts = service.transact_on_key(caller, key.clone(), 1, move |view| {
            let first = identify_attempt(view, &key, "once", b"hash")?;
            write_record(view, &idempotency_record_key("once"), b"hash", 7)?;
            Ok((first, identify_attempt(view, &key, "once", b"hash")?))
        });

        let (first, retry) = attempts.await.unwrap();
        assert!(matches!(first, Attempt::First { record_keys } if record_keys.len() == 1));
        assert!(matches!(retry, Attempt::Retry { length: 7 }));
    }
}
