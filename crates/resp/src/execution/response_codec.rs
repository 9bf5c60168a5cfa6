//! The encoding of the leader's response to a forwarded transaction. The details of its errors come
//! last, where earlier versions ignore them.
//!
//! ```text
//! response   outcome byte, an error (FAILED) or a list of results (COMMITTED), details
//! result     1 and a reply, or 0 and an error
//! error      whether it is retryable, whether it may succeed individually, text
//! details    for each error in order: whether it is ordinary, reason code
//! ```
//!
//! An *ordinary* error is a `CommandError::Text`, which affects only its own command.
//!
//! A *removal batch* removes one part of a large range from a collection. If the removal is
//! incomplete, the response has a second result, which is an array with no or two indexes (see
//! `RemovalBatch`).

use bytes::Bytes;
use kvstore_service::RejectionReason;
use kvstore_types::{
    DecodeError, Receipt,
    encoding::{Reader as _, Writer as _},
};

use crate::{
    error::{CommandError, RemoteError},
    execution::{
        fallback::{Obstacle, TransactionOutcome},
        operation::CommandResults,
    },
    handler::command::CommandResult,
    limits::TABLE_DEPTH_MAX,
    protocol::reply::{Reply, decode_strings},
};

pub(super) const INVALID: DecodeError = DecodeError::OutOfRange;

/// The first byte of a response, which identifies its outcome.
const SCRIPT_MISSING: u8 = 0;
const CONFLICT: u8 = 1;
const FAILED: u8 = 2;
const COMMITTED: u8 = 3;

impl TransactionOutcome {
    /// Encodes the response. Returns `None` if the leader declines the request, which leaves the
    /// transaction to the *origin*, the node that the client is connected to.
    ///
    /// An `Obstacle` is the reason why nothing was applied. The leader declines a transaction that
    /// must run on its origin, and a pipeline that contains a flush. A pipeline whose values are
    /// too large to be read together has no outcome byte of its own, and is sent as a conflict.
    pub(super) fn encode(&self) -> Option<Vec<u8>> {
        let mut out = Vec::with_capacity(64);
        let mut details = Vec::new();

        match self {
            Self::NotApplied(Obstacle::NeedsOrigin | Obstacle::Flush) => return None,
            Self::NotApplied(Obstacle::ScriptMissing) => out.push(SCRIPT_MISSING),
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
                // The start and stop indexes for the next removal batch are sent as one more
                // result. The array is empty if the command takes no indexes.
                let indexes = indexes.iter().flatten().copied().map(Reply::Integer);
                let extra = Ok(Reply::Array(indexes.collect()));
                out.push(COMMITTED);
                put_results(&mut out, &mut details, done.results.iter().chain([&extra]).collect());
            }
        }

        out.append(&mut details);
        Some(out)
    }

    pub(super) fn decode(body: &Bytes, is_removal_batch: bool) -> Result<Self, DecodeError> {
        let rest = &mut &body[..];
        let mut done = match rest.take_u8()? {
            SCRIPT_MISSING => return Ok(Self::NotApplied(Obstacle::ScriptMissing)),
            CONFLICT => return Ok(Self::NotApplied(Obstacle::Conflict)),
            FAILED => return take_failure(rest),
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
    /// caller attaches this *receipt* to the transaction's writes.
    pub(super) fn receipt(&self) -> Receipt {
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
        if is_ok { take_reply(body, rest, 0).map(Ok) } else { take_error(rest).map(Err) }
    })?;

    // The details follow the last result, so the errors can only be completed in a second pass.
    let mut done = CommandResults::default();
    done.results.extend(
        results.into_iter().map(|result| result.map_err(|error| with_details(error, rest))),
    );
    Ok(done)
}

fn take_failure(rest: &mut &[u8]) -> Result<TransactionOutcome, DecodeError> {
    use RejectionReason::{NoLeader, ShuttingDown};
    let error = with_details(take_error(rest)?, rest);

    // A leader of an earlier version reports these instead of declining the request.
    if error.is_retryable() && matches!(error.reason(), Some(NoLeader | ShuttingDown)) {
        return Ok(TransactionOutcome::NotApplied(Obstacle::NeedsOrigin));
    }
    Ok(error.into())
}

fn put_error(out: &mut Vec<u8>, details: &mut Vec<u8>, error: &CommandError) {
    out.extend([u8::from(error.is_retryable()), error.may_succeed_individually().into()]);
    out.put_bytes(error.clone().into_text().as_bytes());
    details.push(matches!(error, CommandError::Text(_)).into());
    details.put_bytes(error.reason().map_or("", RejectionReason::code).as_bytes());
}

fn take_error(rest: &mut &[u8]) -> Result<RemoteError, DecodeError> {
    let [is_retryable, may_succeed_individually] = rest.take_array()?.map(|flag| flag != 0);
    let text = String::from_utf8_lossy(rest.take_bytes()?).into_owned();
    // Only an earlier version responds if the outcome is unknown.
    let is_outcome_unknown = text.starts_with("UNKNOWN ");
    let reason = None;
    Ok(RemoteError { text, is_retryable, may_succeed_individually, is_outcome_unknown, reason })
}

/// Completes an error with its details: whether it is an ordinary error, and its reason code.
fn with_details(mut error: RemoteError, details: &mut &[u8]) -> CommandError {
    let sent_is_ordinary = details.take_u8().map(|flag| flag != 0);
    let sent_code = details.take_bytes().ok();

    // An earlier version sends no details, but ends the text of a rejection with "(reason code)".
    let code_in_text = error.text.strip_suffix(')').and_then(|text| text.rsplit('(').next());
    let code = sent_code.or(code_in_text.map(str::as_bytes));
    error.reason =
        RejectionReason::ALL.iter().copied().find(|reason| Some(reason.code().as_bytes()) == code);

    // Without details, infer the kind of error. A `Text` error has no reason code, and never
    // reports that its command may succeed individually.
    let looks_ordinary = error.reason.is_none() && !error.may_succeed_individually;
    if sent_is_ordinary.unwrap_or(looks_ordinary) {
        return error.text.into();
    }
    CommandError::Remote(Box::new(error))
}

/// Encodes a reply without choosing a protocol version. A tag byte is followed by a list of replies
/// or by length-prefixed bytes. The punctuation tags are those of RESP3, and the letters stand for
/// the variants that RESP3 lacks.
fn put_reply(out: &mut Vec<u8>, reply: &Reply) {
    let (tag, items) = match reply {
        Reply::Array(items) => (b'*', items),
        Reply::Set(items) => (b'~', items),
        Reply::Map(items) => (b'%', items),
        Reply::Push(items) => (b'>', items),
        Reply::Pairs(items) => (b'p', items),
        Reply::PairMap(items) => (b'm', items),
        Reply::Strings(_, encoded) => return put_reply(out, &decode_strings(encoded)),
        scalar => return put_scalar(out, scalar),
    };
    out.push(tag);
    put_list(out, items, put_reply);
}

/// This is not inlined, so that the recursion needs less stack.
#[inline(never)]
fn put_scalar(out: &mut Vec<u8>, reply: &Reply) {
    let (tag, bytes): (u8, &[u8]) = match reply {
        Reply::Status(text) => (b'+', text),
        Reply::Error(text) => (b'-', text),
        Reply::Bulk(bytes) => (b'$', bytes),
        Reply::BigNumber(digits) => (b'(', digits),
        Reply::Verbatim(format, text) => (b'=', &[format, &**text].concat()),
        Reply::Integer(number) => (b':', &number.to_le_bytes()),
        Reply::Double(number) => (b',', &number.to_le_bytes()),
        Reply::NullArray => (b'n', &[]),
        _ => (b'_', &[]),
    };
    out.push(tag);
    out.put_bytes(bytes);
}

fn take_reply(body: &Bytes, rest: &mut &[u8], depth: usize) -> Result<Reply, DecodeError> {
    let tag = rest.take_u8()?;
    // This bounds the recursion, and leaves room above the deepest table that a script may return.
    if depth > 2 * TABLE_DEPTH_MAX {
        return Err(INVALID);
    }

    let aggregate = match tag {
        b'*' => Reply::Array,
        b'~' => Reply::Set,
        b'%' => Reply::Map,
        b'>' => Reply::Push,
        b'p' => Reply::Pairs,
        b'm' => Reply::PairMap,
        _ => return decode_scalar(tag, body.slice_ref(rest.take_bytes()?)),
    };
    take_list(rest, |rest| take_reply(body, rest, depth + 1)).map(aggregate)
}

#[inline(never)]
fn decode_scalar(tag: u8, bytes: Bytes) -> Result<Reply, DecodeError> {
    let mut fields = &bytes[..];
    Ok(match tag {
        b'+' => Reply::Status(bytes),
        b'-' => Reply::Error(bytes),
        b'$' => Reply::Bulk(bytes),
        b'(' => Reply::BigNumber(bytes),
        b'=' => Reply::Verbatim(fields.take_array()?, bytes.slice_ref(fields)),
        b':' => Reply::Integer(i64::from_le_bytes(fields.take_array()?)),
        b',' => Reply::Double(f64::from_le_bytes(fields.take_array()?)),
        b'n' => Reply::NullArray,
        b'_' => Reply::Null,
        _ => return Err(INVALID),
    })
}

pub(super) fn put_list<T>(
    out: &mut Vec<u8>,
    items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
    mut put: impl FnMut(&mut Vec<u8>, T),
) {
    let items = items.into_iter();

    out.put_varint(items.len() as u64);
    for item in items {
        put(out, item);
    }
}

pub(super) fn take_list<'a, T>(
    rest: &mut &'a [u8],
    mut take: impl FnMut(&mut &'a [u8]) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let mut items = Vec::new();
    for _ in 0..rest.take_varint()? {
        items.push(take(rest)?);
    }
    Ok(items)
}

#[cfg(test)]
mod tests {
    use super::{TransactionOutcome::*, *};

    /// Sends an error as the only result, without this many bytes at the end.
    fn forward(error: CommandError, omitted: usize) -> CommandError {
        let mut body = Committed(CommandResults::one(Err(error))).encode().unwrap();
        body.truncate(body.len() - omitted);
        let Ok(Committed(mut done)) = TransactionOutcome::decode(&body.into(), false) else {
            panic!("the response should have results")
        };
        done.results.pop().unwrap().unwrap_err()
    }

    #[test]
    fn rejection_keeps_its_reason_whichever_version_the_leader_runs() {
        for &reason in RejectionReason::ALL {
            for omitted in [0, 2 + reason.code().len()] {
                assert_eq!(forward(reason.into(), omitted).reason(), Some(reason));
            }
            let imitation = CommandError::from(reason).into_text().into();
            assert!(matches!(forward(imitation, 0), CommandError::Text(_)), "{reason:?}");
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
