//! The encoding of replies and lists in the messages between a follower and the leader.

use bytes::Bytes;
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};

use crate::{
    limits::TABLE_DEPTH_MAX,
    protocol::reply::{Reply, decode_strings},
};

pub(super) const INVALID: DecodeError = DecodeError::OutOfRange;

/// Encodes a reply without choosing a protocol version. A tag byte is followed by a list of replies
/// or by length-prefixed bytes. The punctuation tags are those of RESP3, and the letters stand for
/// the variants that RESP3 lacks.
pub(super) fn put_reply(out: &mut Vec<u8>, reply: &Reply) {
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
        Reply::Decimal(digits) => (b'd', digits),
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

pub(super) fn take_reply(body: &Bytes, rest: &mut &[u8]) -> Result<Reply, DecodeError> {
    take_nested_reply(body, rest, 0)
}

fn take_nested_reply(body: &Bytes, rest: &mut &[u8], depth: usize) -> Result<Reply, DecodeError> {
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
    take_list(rest, |rest| take_nested_reply(body, rest, depth + 1)).map(aggregate)
}

#[inline(never)]
fn decode_scalar(tag: u8, bytes: Bytes) -> Result<Reply, DecodeError> {
    let mut fields = &bytes[..];
    Ok(match tag {
        b'+' => Reply::Status(bytes),
        b'-' => Reply::Error(bytes),
        b'$' => Reply::Bulk(bytes),
        b'd' => Reply::Decimal(bytes),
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
