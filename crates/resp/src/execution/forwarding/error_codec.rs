//! The encoding of errors in the leader's response to a forwarded transaction.
//!
//! An error has two parts. Its flags and its text stand in place of its result. Its *details*
//! follow at the end of the response. They hold the reason code, and whether the error is
//! *ordinary*, which means that it affects only its own command.

use kvstore_service::RejectionReason;
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};

use crate::error::{CommandError, RemoteError};

pub(super) fn put_error(out: &mut Vec<u8>, details: &mut Vec<u8>, error: &CommandError) {
    out.extend([u8::from(error.is_retryable()), error.may_succeed_individually().into()]);
    out.put_bytes(error.clone().into_text().as_bytes());
    details.push(matches!(error, CommandError::Text(_)).into());
    details.put_bytes(error.reason().map_or("", RejectionReason::code).as_bytes());
}

pub(super) fn take_error(rest: &mut &[u8]) -> Result<RemoteError, DecodeError> {
    let [is_retryable, may_succeed_individually] = rest.take_array()?.map(|flag| flag != 0);
    let text = String::from_utf8_lossy(rest.take_bytes()?).into_owned();
    Ok(RemoteError { text, is_retryable, may_succeed_individually, reason: None })
}

/// Completes an error with its details.
pub(super) fn with_details(
    mut error: RemoteError,
    details: &mut &[u8],
) -> Result<CommandError, DecodeError> {
    let is_ordinary = details.take_u8()? != 0;
    let code = details.take_bytes()?;
    if is_ordinary {
        return Ok(error.text.into());
    }

    error.reason =
        RejectionReason::ALL.iter().copied().find(|reason| reason.code().as_bytes() == code);
    Ok(CommandError::Remote(Box::new(error)))
}
