//! The wire format of an error in the leader's reply to a forwarded write.

use kvstore_storage::{RejectionClass, RejectionReason, StoreError};
use kvstore_types::{DecodeError, encoding::Writer as _};

use crate::transport::value_codec::{BodyReader, DecodeResult};

// The tags for the kinds of errors.
const ERROR_OUTCOME_UNKNOWN: u8 = 0;
const ERROR_OVERLOADED: u8 = 1;
const ERROR_UNAVAILABLE: u8 = 2;
const ERROR_NO_SPACE: u8 = 6;
const ERROR_DATA_DAMAGED: u8 = 7;
const ERROR_CORRUPT: u8 = 8;
const ERROR_READ: u8 = 9;
const ERROR_TOO_LARGE: u8 = 10;

pub(super) fn put_error(out: &mut Vec<u8>, error: &StoreError) {
    let WireError { tag, limit, message, code } = WireError::new(error);
    out.push(tag);
    out.put_varint(limit);
    out.put_bytes(message.as_bytes());
    out.put_bytes(code.as_bytes());
}

pub(super) fn take_error(body: &mut BodyReader<'_>) -> DecodeResult<StoreError> {
    let tag = body.tag()?;
    let limit = body.varint()?;
    let cause = body.string()?.to_owned();
    let code = body.string()?;

    // The code is empty unless the error is a rejection, and a newer node may send an unknown one.
    let known_reason = RejectionReason::ALL.iter().copied().find(|reason| reason.code() == code);
    let reason = known_reason.unwrap_or(RejectionReason::Unspecified);

    Ok(match tag {
        ERROR_OUTCOME_UNKNOWN => reason.outcome_unknown(cause),
        ERROR_OVERLOADED | ERROR_UNAVAILABLE if cause.is_empty() => reason.into(),
        ERROR_OVERLOADED | ERROR_UNAVAILABLE => reason.caused_by(cause),
        ERROR_NO_SPACE => RejectionReason::DiskFull.caused_by(cause),
        ERROR_DATA_DAMAGED => RejectionReason::DataDamaged.into(),
        ERROR_CORRUPT => StoreError::Corrupt(cause),
        ERROR_READ => StoreError::Read(cause),
        ERROR_TOO_LARGE => StoreError::TooLarge { limit },
        _ => return Err(DecodeError::OutOfRange),
    })
}

/// The fields of an error in a reply. A node that does not recognize the reason code can still tell
/// from the tag whether the write may have been applied.
#[derive(Default)]
struct WireError<'a> {
    /// The kind of error.
    tag: u8,
    /// The limit for `TooLarge`, and otherwise 0.
    limit: u64,
    message: &'a str,
    /// The reason code of a rejection.
    code: &'a str,
}

impl<'a> WireError<'a> {
    fn new(error: &'a StoreError) -> Self {
        match error {
            StoreError::Rejected(rejection) | StoreError::Unknown(rejection) => {
                let tag = match rejection.class {
                    RejectionClass::OutcomeUnknown => ERROR_OUTCOME_UNKNOWN,
                    RejectionClass::RateLimited | RejectionClass::Overloaded => ERROR_OVERLOADED,
                    RejectionClass::Unavailable
                        if rejection.reason == RejectionReason::DataDamaged =>
                    {
                        ERROR_DATA_DAMAGED
                    }
                    RejectionClass::Unavailable => ERROR_UNAVAILABLE,
                    RejectionClass::NoSpace => ERROR_NO_SPACE,
                };
                let message = rejection.cause.as_deref().unwrap_or_default();
                Self { tag, limit: 0, message, code: rejection.reason.code() }
            }
            StoreError::Corrupt(message) => Self { tag: ERROR_CORRUPT, message, ..Self::default() },
            StoreError::Read(message) => Self { tag: ERROR_READ, message, ..Self::default() },
            StoreError::TooLarge { limit } => {
                Self { tag: ERROR_TOO_LARGE, limit: *limit, ..Self::default() }
            }
            StoreError::Checkpoint(_)
            | StoreError::Membership(_)
            | StoreError::Purged
            | StoreError::NotSupported(_) => Self {
                tag: ERROR_OUTCOME_UNKNOWN,
                limit: 0,
                message: "the leader returned an unexpected error",
                code: RejectionReason::StoreFailed.code(),
            },
        }
    }
}
