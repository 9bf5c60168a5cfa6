//! The encoding of the leader's response to a forwarded transaction. A response has three parts:
//!
//! 1. One byte identifies the outcome.
//! 2. An error follows after `FAILED`, and a list of results after `COMMITTED`. A result is 1 and a
//!    reply, or 0 and an error.
//! 3. The details of all errors come last (see `error_codec.rs`).
//!
//! If a transaction has removed only part of a large range, the response has one more result. It is
//! an array with the start and stop indexes for the next part, or an empty array if the command
//! takes no indexes.

use bytes::Bytes;
use kvstore_types::{DecodeError, Receipt, encoding::Reader as _};

use crate::{
    execution::{
        fallback::{Obstacle, TransactionOutcome},
        forwarding::{
            error_codec::{put_error, take_error, with_details},
            reply_codec::{INVALID, put_list, put_reply, take_list, take_reply},
        },
        operation::CommandResults,
    },
    handler::command::CommandResult,
    protocol::reply::Reply,
};

/// The first byte of a response, which identifies its outcome.
const SCRIPT_MISSING: u8 = 0;
const CONFLICT: u8 = 1;
const FAILED: u8 = 2;
const COMMITTED: u8 = 3;

impl TransactionOutcome {
    /// Encodes the response. Returns `None` if the leader declines the request, so that the
    /// follower runs the transaction itself.
    pub(super) fn encode(&self) -> Option<Vec<u8>> {
        let mut out = Vec::with_capacity(64);
        let mut details = Vec::new();

        match self {
            Self::NotApplied(Obstacle::NeedsOrigin | Obstacle::Flush | Obstacle::SeveralShards) => {
                return None;
            }
            Self::NotApplied(Obstacle::ScriptMissing) => out.push(SCRIPT_MISSING),
            // `LargeValues` has no outcome byte of its own.
            Self::NotApplied(Obstacle::Conflict | Obstacle::LargeValues) => out.push(CONFLICT),
            Self::Failed(error) if error.is_unavailable() => return None,
            Self::Failed(error) => {
                out.push(FAILED);
                put_error(&mut out, &mut details, error);
            }
            Self::Committed(done) => {
                out.push(COMMITTED);
                put_results(&mut out, &mut details, done.results.iter().collect());
            }
            Self::PartlyRemoved(done, indexes) => {
                let indexes = indexes.iter().flatten().copied().map(Reply::Integer);
                let extra = Ok(Reply::Array(indexes.collect()));
                out.push(COMMITTED);
                put_results(&mut out, &mut details, done.results.iter().chain([&extra]).collect());
            }
        }

        out.append(&mut details);
        Some(out)
    }

    /// Decodes a response. `is_removal_batch` means that the transaction's only command removes
    /// part of a range.
    pub(super) fn decode(body: &Bytes, is_removal_batch: bool) -> Result<Self, DecodeError> {
        let rest = &mut &body[..];
        let mut done = match rest.take_u8()? {
            SCRIPT_MISSING => return Ok(Self::NotApplied(Obstacle::ScriptMissing)),
            CONFLICT => return Ok(Self::NotApplied(Obstacle::Conflict)),
            FAILED => return Ok(with_details(take_error(rest)?, rest)?.into()),
            COMMITTED => take_results(body, rest)?,
            _ => return Err(INVALID),
        };
        // An incomplete removal has a second result, which holds its indexes.
        let is_partly_removed = is_removal_batch && done.results.len() > 1;
        if !is_partly_removed {
            return Ok(Self::Committed(done));
        }

        let Some(Ok(Reply::Array(indexes))) = done.results.pop() else { return Err(INVALID) };
        let indexes = match *indexes {
            // The command takes no indexes.
            [] => None,
            [Reply::Integer(start), Reply::Integer(stop)] => Some([start, stop]),
            _ => return Err(INVALID),
        };
        Ok(Self::PartlyRemoved(done, indexes))
    }

    /// Returns the response that a transaction with this outcome will have if it commits. The
    /// caller attaches it as a receipt to the transaction's writes.
    pub(crate) fn receipt(&self) -> Receipt {
        // The wire size of the successful replies rules out a large receipt without encoding it.
        if let Self::Committed(done) = self
            && done.results.iter().flatten().map(Reply::wire_bytes).sum::<usize>()
                > Receipt::BYTES_MAX
        {
            return Receipt::TooLarge;
        }

        self.encode().map_or(Receipt::TooLarge, |response| Receipt::Response(response.into()))
    }
}

fn put_results(out: &mut Vec<u8>, details: &mut Vec<u8>, results: Vec<&CommandResult>) {
    put_list(out, results, |out, result| {
        out.push(result.is_ok().into());
        match result {
            Ok(reply) => put_reply(out, reply),
            Err(error) => put_error(out, details, error),
        }
    });
}

fn take_results(body: &Bytes, rest: &mut &[u8]) -> Result<CommandResults, DecodeError> {
    let results = take_list(rest, |rest| {
        let is_ok = rest.take_u8()? != 0;
        if is_ok { take_reply(body, rest).map(Ok) } else { take_error(rest).map(Err) }
    })?;

    // The details follow the last result, so the errors can only be completed in a second pass.
    let mut done = CommandResults::default();
    for result in results {
        done.results.push(match result {
            Ok(reply) => Ok(reply),
            Err(error) => Err(with_details(error, rest)?),
        });
    }
    Ok(done)
}

#[cfg(test)]
mod tests {
    use kvstore_service::RejectionReason;

    use super::{TransactionOutcome::*, *};
    use crate::error::CommandError;

    /// Sends an error as the only result.
    fn forward(error: CommandError) -> CommandError {
        let body = Committed(CommandResults::one(Err(error))).encode().unwrap();
        let Ok(Committed(mut done)) = TransactionOutcome::decode(&body.into(), false) else {
            panic!("the response should have results")
        };
        done.results.pop().unwrap().unwrap_err()
    }

    #[test]
    fn rejection_keeps_its_reason() {
        for &reason in RejectionReason::ALL {
            assert_eq!(forward(reason.into()).reason(), Some(reason));
            let imitation = CommandError::from(reason).into_text().into();
            assert!(matches!(forward(imitation), CommandError::Text(_)), "{reason:?}");
        }
    }

    #[test]
    fn incomplete_removal_keeps_its_indexes() {
        for sent in [None, Some([0, -7])] {
            let body = PartlyRemoved(CommandResults::one(Ok(Reply::OK)), sent).encode().unwrap();
            let Ok(PartlyRemoved(done, indexes)) = TransactionOutcome::decode(&body.into(), true)
            else {
                panic!("the removal should be incomplete")
            };
            assert_eq!((done.results.len(), indexes), (1, sent));
        }
    }

    #[test]
    fn incomplete_removal_with_malformed_indexes_is_rejected() {
        let mut done = CommandResults::one(Ok(Reply::OK));
        done.results.push(Ok(Reply::Array(vec![Reply::Integer(0)])));
        let body = Committed(done).encode().unwrap();
        assert!(TransactionOutcome::decode(&body.into(), true).is_err());
    }
}
