//! The wire format of the outcome of a write or a restore batch. Each outcome starts with a tag.

use kvstore_types::{
    Applied, DecodeError, FailedCondition, FailedPatch, ItemOutcome, Kind, Outcome, RestoreOutcome,
    Revision,
    encoding::{Reader as _, Writer as _},
};

use crate::transport::value_codec::{
    BodyReader, DecodeResult, put_optional_header, put_patch_conflict, put_value,
    take_optional_header, take_patch_conflict,
};

// The tags of an `Outcome`.
const APPLIED: u8 = 0;
const REPLAYED: u8 = 1;
const UNCHANGED: u8 = 2;
const CONDITION_FAILED: u8 = 3;
const IDEMPOTENCY_MISMATCH: u8 = 4;
const PATCH_FAILED: u8 = 5;

// The tags of a `RestoreOutcome`.
const RESTORED: u8 = 0;
const REVISION_MISMATCH: u8 = 1;
const OCCUPIED: u8 = 2;
const AHEAD: u8 = 3;

/// An outcome that can be encoded in a reply.
pub(crate) trait WireOutcome: Sized {
    fn encode(&self, out: &mut Vec<u8>);
    fn decode(body: &mut BodyReader<'_>) -> DecodeResult<Self>;
}

impl WireOutcome for Outcome {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Applied(Applied { revision, stamp, items, values, replayed }) => {
                out.push(if *replayed { REPLAYED } else { APPLIED });
                out.put_varint(revision.0);
                out.put_time(*stamp);

                out.put_varint(items.len() as u64);
                for ItemOutcome { kind, header } in items {
                    out.push(kind.as_byte());
                    put_optional_header(out, header.as_ref());
                }

                out.put_varint(values.len() as u64);
                for (index, value) in values {
                    out.put_varint(*index as u64);
                    put_value(out, value);
                }
            }
            Self::Unchanged => out.push(UNCHANGED),
            Self::ConditionFailed(failed) => {
                out.push(CONDITION_FAILED);
                put_failed(out, failed);
            }
            Self::IdempotencyMismatch => out.push(IDEMPOTENCY_MISMATCH),
            Self::PatchFailed(items) => {
                out.push(PATCH_FAILED);
                out.put_varint(items.len() as u64);
                for FailedPatch { index, reason } in items {
                    out.put_varint(*index as u64);
                    put_patch_conflict(out, *reason);
                }
            }
        }
    }

    fn decode(body: &mut BodyReader<'_>) -> DecodeResult<Self> {
        match body.tag()? {
            tag @ (APPLIED | REPLAYED) => {
                let revision = Revision(body.varint()?);
                let stamp = body.rest.take_time()?;
                let items = body.list(|body| {
                    let kind = Kind::from_byte(body.tag()?).ok_or(DecodeError::OutOfRange)?;
                    Ok(ItemOutcome { kind, header: take_optional_header(body)? })
                })?;
                let values = body.list(|body| Ok((body.size()?, body.value()?)))?;
                let replayed = tag == REPLAYED;
                Ok(Self::Applied(Applied { revision, stamp, items, values, replayed }))
            }
            UNCHANGED => Ok(Self::Unchanged),
            CONDITION_FAILED => Ok(Self::ConditionFailed(take_failed(body)?)),
            IDEMPOTENCY_MISMATCH => Ok(Self::IdempotencyMismatch),
            PATCH_FAILED => Ok(Self::PatchFailed(body.list(|body| {
                Ok(FailedPatch { index: body.size()?, reason: take_patch_conflict(body)? })
            })?)),
            _ => Err(DecodeError::OutOfRange),
        }
    }
}

impl WireOutcome for RestoreOutcome {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Restored { applied } => {
                out.push(RESTORED);
                out.put_varint(applied.0);
            }
            Self::RevisionMismatch { applied } => {
                out.push(REVISION_MISMATCH);
                out.put_varint(applied.0);
            }
            Self::Occupied(failed) => {
                out.push(OCCUPIED);
                put_failed(out, failed);
            }
            Self::Ahead(indexes) => {
                out.push(AHEAD);
                out.put_varint(indexes.len() as u64);
                for index in indexes {
                    out.put_varint(*index as u64);
                }
            }
        }
    }

    fn decode(body: &mut BodyReader<'_>) -> DecodeResult<Self> {
        match body.tag()? {
            RESTORED => Ok(Self::Restored { applied: Revision(body.varint()?) }),
            REVISION_MISMATCH => Ok(Self::RevisionMismatch { applied: Revision(body.varint()?) }),
            OCCUPIED => Ok(Self::Occupied(take_failed(body)?)),
            AHEAD => Ok(Self::Ahead(body.list(BodyReader::size)?)),
            _ => Err(DecodeError::OutOfRange),
        }
    }
}

fn put_failed(out: &mut Vec<u8>, failed: &[FailedCondition]) {
    out.put_varint(failed.len() as u64);
    for FailedCondition { index, current } in failed {
        out.put_varint(*index as u64);
        put_optional_header(out, current.as_ref());
    }
}

fn take_failed(body: &mut BodyReader<'_>) -> DecodeResult<Vec<FailedCondition>> {
    body.list(|body| {
        Ok(FailedCondition { index: body.size()?, current: take_optional_header(body)? })
    })
}
