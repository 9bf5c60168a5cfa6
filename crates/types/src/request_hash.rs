//! Computes the `RequestHash` of a request. Idempotency records store these hashes, so the bytes
//! that are hashed, including the tags, must never change.

use crate::{Condition, Edit, Expiry, Item, Mutation, RequestHash, Ttl, Value, encoding::Writer};

/// Stands for an expiry that is kept. [`Ttl::code`] never returns it.
const KEPT_EXPIRY: u64 = u64::MAX;
/// Stands for an expiry that is cleared. [`Ttl::code`] never returns it.
const NO_EXPIRY: u64 = 0;

// The tags that distinguish the kinds of mutation.
const DELETE_TAG: u8 = 0;
const UNTYPED_VALUE_TAG: u8 = 1;
const CHECK_TAG: u8 = 2;
const TYPED_VALUE_TAG: u8 = 3;
const PATCH_TAG: u8 = 4;

// The tags that distinguish the kinds of condition.
const NO_CONDITION_TAG: u8 = 0;
const REVISION_TAG: u8 = 1;
const PRESENT_TAG: u8 = 2;
const ABSENT_TAG: u8 = 3;
const UNMODIFIED_SINCE_TAG: u8 = 4;

// The tags that distinguish the kinds of edit in a patch.
const KEEP_EDIT_TAG: u8 = 0;
const INCREMENT_EDIT_TAG: u8 = 1;
const MERGE_EDIT_TAG: u8 = 2;
const INCREMENT_FOR_EDIT_TAG: u8 = 3;

impl RequestHash {
    /// Hashes a request that is given as a sequence of byte strings.
    #[must_use]
    pub fn of_parts(parts: &[&[u8]]) -> Self {
        let mut hasher = blake3::Hasher::new();
        for part in parts {
            hasher.update(&(part.len() as u64).to_le_bytes());
            hasher.update(part);
        }
        Self(*hasher.finalize().as_bytes())
    }

    /// Hashes the items of a batch, including their conditions.
    #[must_use]
    pub fn of(items: &[Item]) -> Self {
        let mut hasher = blake3::Hasher::new();
        let mut buffer = Vec::with_capacity(300);

        for item in items {
            buffer.clear();
            buffer.put_bytes(item.key.as_bytes());
            put_condition(&mut buffer, item.condition);
            let content = put_mutation(&mut buffer, &item.mutation);

            hasher.update(&buffer);
            if let Some(content) = content {
                hasher.update(content);
            }
        }
        Self(*hasher.finalize().as_bytes())
    }
}

fn put_condition(buffer: &mut Vec<u8>, condition: Option<Condition>) {
    match condition {
        None => buffer.push(NO_CONDITION_TAG),
        Some(Condition::Revision(revision)) => {
            buffer.push(REVISION_TAG);
            buffer.put_varint(revision.0);
        }
        Some(Condition::Present) => buffer.push(PRESENT_TAG),
        Some(Condition::Absent) => buffer.push(ABSENT_TAG),
        Some(Condition::UnmodifiedSince(time)) => {
            buffer.push(UNMODIFIED_SINCE_TAG);
            buffer.put_time(time);
        }
    }
}

/// Encodes a mutation up to the length of its value or merge patch. That content can be large, so
/// it is returned instead of being copied, and must be hashed after the buffer.
fn put_mutation<'a>(buffer: &mut Vec<u8>, mutation: &'a Mutation) -> Option<&'a [u8]> {
    match mutation {
        Mutation::Delete => {
            buffer.push(DELETE_TAG);
            None
        }
        Mutation::Check => {
            buffer.push(CHECK_TAG);
            None
        }
        Mutation::Put { value, ttl } => Some(put_value(buffer, value, Expiry::Set(*ttl))),
        Mutation::Update { value } => Some(put_value(buffer, value, Expiry::Keep)),
        Mutation::Patch(patch) => {
            buffer.push(PATCH_TAG);
            put_expiry(buffer, patch.expiry);
            put_edit(buffer, &patch.edit)
        }
    }
}

/// Encodes a write of a value, except for the bytes of the value, which it returns.
fn put_value<'a>(buffer: &mut Vec<u8>, value: &'a Value, expiry: Expiry) -> &'a [u8] {
    buffer.push(if value.media_type.is_some() { TYPED_VALUE_TAG } else { UNTYPED_VALUE_TAG });
    put_expiry(buffer, expiry);
    if let Some(media_type) = &value.media_type {
        buffer.put_bytes(media_type.as_str().as_bytes());
    }

    buffer.put_varint(value.len() as u64);
    &value.bytes
}

/// Encodes an edit, except for the text of a merge patch, which it returns.
fn put_edit<'a>(buffer: &mut Vec<u8>, edit: &'a Edit) -> Option<&'a [u8]> {
    match edit {
        Edit::Keep => buffer.push(KEEP_EDIT_TAG),
        Edit::Increment(by) => {
            buffer.push(INCREMENT_EDIT_TAG);
            buffer.extend_from_slice(&by.to_le_bytes());
        }
        Edit::IncrementFor { by, initial_ttl } => {
            buffer.push(INCREMENT_FOR_EDIT_TAG);
            buffer.extend_from_slice(&by.to_le_bytes());
            buffer.put_varint(initial_ttl.code());
        }
        Edit::Merge(patch) => {
            buffer.push(MERGE_EDIT_TAG);
            buffer.put_varint(patch.len() as u64);
            return Some(patch.as_bytes());
        }
    }
    None
}

fn put_expiry(buffer: &mut Vec<u8>, expiry: Expiry) {
    buffer.put_varint(match expiry {
        Expiry::Keep => KEPT_EXPIRY,
        Expiry::Set(ttl) => ttl.map_or(NO_EXPIRY, Ttl::code),
    });
}
