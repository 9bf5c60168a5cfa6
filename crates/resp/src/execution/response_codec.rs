//! The encoding of the leader's response to a forwarded transaction.

use bytes::Bytes;
use kvstore_types::{
    DecodeError, Receipt,
    encoding::{Reader as _, Writer as _},
};

use crate::{
    error::{CommandError, RemoteError},
    execution::operation::CommandResults,
    handler::{command::CommandResult, memory_meter::MemoryMeter},
    limits::TABLE_DEPTH_MAX,
    protocol::reply::{Reply, decode_strings},
};

pub(super) const INVALID: DecodeError = DecodeError::OutOfRange;

pub(crate) enum LeaderResponse {
    /// Nothing was run, because the leader does not have a script that `EVALSHA` names.
    ScriptMissing,
    /// The results, or `None` if every attempt conflicted.
    Finished(Result<Option<CommandResults>, CommandError>),
}

impl LeaderResponse {
    pub(crate) fn encode(self) -> Bytes {
        let mut out = Vec::with_capacity(64);
        match self {
            Self::ScriptMissing => out.push(0),
            Self::Finished(Ok(None)) => out.push(1),
            Self::Finished(Err(error)) => {
                out.push(2);
                put_error(&mut out, error);
            }
            Self::Finished(Ok(Some(CommandResults { results, meter }))) => {
                put_results(&mut out, &results);
                return kvstore_types::keep_alive(out, meter);
            }
        }
        out.into()
    }

    pub(crate) fn decode(body: &Bytes) -> Result<Self, DecodeError> {
        let rest = &mut &body[..];
        let take_result = |rest: &mut &[u8]| match rest.take_u8()? {
            0 => take_error(rest).map(Err),
            _ => take_reply(body, rest, 0).map(Ok),
        };
        Ok(match rest.take_u8()? {
            0 => Self::ScriptMissing,
            1 => Self::Finished(Ok(None)),
            2 => Self::Finished(Err(take_error(rest)?)),
            3 => Self::Finished(Ok(Some(CommandResults {
                results: take_list(rest, take_result)?,
                meter: MemoryMeter::default(),
            }))),
            _ => return Err(INVALID),
        })
    }
}

/// Returns the response that a transaction with these results will have if it commits.
pub(super) fn receipt(results: &[CommandResult]) -> Receipt {
    let bytes: usize = results.iter().flatten().map(Reply::wire_bytes).sum();
    if bytes > Receipt::BYTES_MAX {
        return Receipt::TooLarge;
    }
    let mut out = Vec::with_capacity(bytes + 32);
    put_results(&mut out, results);
    Receipt::Response(out.into())
}

fn put_results(out: &mut Vec<u8>, results: &[CommandResult]) {
    out.push(3);
    put_list(out, results, |out, result| {
        out.push(result.is_ok().into());
        match result {
            Ok(reply) => put_reply(out, reply),
            Err(error) => put_error(out, error.clone()),
        }
    });
}

fn put_error(out: &mut Vec<u8>, error: CommandError) {
    out.extend([u8::from(error.is_retryable()), error.may_succeed_individually().into()]);
    out.put_bytes(error.into_text().as_bytes());
}

fn take_error(rest: &mut &[u8]) -> Result<CommandError, DecodeError> {
    let [is_retryable, may_succeed_individually] = rest.take_array()?.map(|flag| flag != 0);
    let text = String::from_utf8_lossy(rest.take_bytes()?).into_owned();
    Ok(CommandError::Remote(Box::new(RemoteError { text, is_retryable, may_succeed_individually })))
}

/// Encodes a reply without choosing a protocol version.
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
    let aggregate = match rest.take_u8()? {
        _ if depth > 2 * TABLE_DEPTH_MAX => return Err(INVALID),
        b'*' => Reply::Array,
        b'~' => Reply::Set,
        b'%' => Reply::Map,
        b'>' => Reply::Push,
        b'p' => Reply::Pairs,
        b'm' => Reply::PairMap,
        tag => return decode_scalar(tag, body.slice_ref(rest.take_bytes()?)),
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
    items.for_each(|item| put(out, item));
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
