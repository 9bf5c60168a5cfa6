//! The encoding of errors in the leader's response to a forwarded transaction.
//!
//! An error has two parts. Its flags and its text stand in place of its result. Its *details*
//! follow at the end of the response, where earlier versions neither read nor send them. The
//! details hold the reason code, and whether the error is *ordinary*, which means that it affects
//! only its own command.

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
    // Only an earlier version responds if the outcome is unknown.
    let is_outcome_unknown = text.starts_with("UNKNOWN ");
    let reason = None;
    Ok(RemoteError { text, is_retryable, may_succeed_individually, is_outcome_unknown, reason })
}

/// Completes an error with its details, or infers them if the leader has sent none.
pub(super) fn with_details(mut error: RemoteError, details: &mut &[u8]) -> CommandError {
    let ordinary_flag = details.take_u8();
    error.reason = match details.take_bytes() {
        Ok(code) => reason_with_code(code),
        Err(_) => reason_in_text(&error.text),
    };

    let is_ordinary = match ordinary_flag {
        Ok(flag) => flag != 0,
        Err(_) => error.reason.is_none() && !error.may_succeed_individually,
    };
    if is_ordinary { error.text.into() } else { CommandError::Remote(Box::new(error)) }
}

fn reason_with_code(code: &[u8]) -> Option<RejectionReason> {
    RejectionReason::ALL.iter().copied().find(|reason| reason.code().as_bytes() == code)
}

/// The text of a rejection ends with its reason code in parentheses.
fn reason_in_text(text: &str) -> Option<RejectionReason> {
    let code = text.strip_suffix(')')?.rsplit('(').next()?;
    reason_with_code(code.as_bytes())
}
