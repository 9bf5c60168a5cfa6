//! Reply values and their RESP2 and RESP3 encodings. This module does no I/O.

use bytes::Bytes;
use kvstore_structures::format_double;

use super::numbers::integer;

/// The protocol version that a connection uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum RespVersion {
    #[default]
    Resp2 = 2,
    Resp3 = 3,
}

/// The reply to a command.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Reply {
    Status(Bytes),
    /// An error message. Its first word is the error code that clients act on.
    Error(Bytes),
    Integer(i64),
    Double(f64),
    /// A floating-point number with a format of its own.
    Decimal(Bytes),
    Bulk(Bytes),
    /// An integer of any size, as decimal digits.
    BigNumber(Bytes),
    /// Human-readable text with a three-letter format name.
    Verbatim([u8; 3], Bytes),
    Null,
    NullArray,
    Array(Vec<Self>),
    /// An array of this many bulk strings, at least one, which are already encoded.
    Strings(u32, Bytes),
    Set(Vec<Self>),
    /// Alternating keys and values.
    Map(Vec<Self>),
    Push(Vec<Self>),
    /// Alternating members and scores. RESP3 nests each pair in an array.
    Pairs(Vec<Self>),
    /// Alternating keys and values. RESP2 nests each pair in an array.
    PairMap(Vec<Self>),
}

/// The part of a reply that follows its header.
pub(crate) enum ReplyBody {
    Empty,
    /// These bytes, followed by CRLF.
    Bytes(Bytes),
    Elements(Vec<Reply>),
}

impl Reply {
    pub(crate) const OK: Self = Self::status("OK");

    pub(crate) const fn status(text: &'static str) -> Self {
        Self::Status(Bytes::from_static(text.as_bytes()))
    }

    pub(crate) fn bulk(bytes: impl Into<Bytes>) -> Self {
        Self::Bulk(bytes.into())
    }

    pub(crate) fn text(text: String) -> Self {
        Self::Verbatim(*b"txt", text.into())
    }

    pub(crate) fn count(count: usize) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    pub(crate) fn map<const N: usize>(pairs: [(&'static str, Self); N]) -> Self {
        Self::Map(pairs.into_iter().flat_map(|(name, value)| [Self::bulk(name), value]).collect())
    }

    /// Returns the approximate memory usage.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.size(size_of::<Self>())
    }

    /// Returns the approximate size of the encoded reply.
    pub(crate) fn wire_bytes(&self) -> usize {
        self.size("$10\r\n\r\n".len())
    }

    #[inline]
    fn size(&self, overhead: usize) -> usize {
        if let Self::Bulk(bytes) = self {
            overhead + bytes.len()
        } else {
            self.nested_size(overhead)
        }
    }

    fn nested_size(&self, overhead: usize) -> usize {
        overhead
            + match self {
                Self::Status(bytes)
                | Self::Error(bytes)
                | Self::Bulk(bytes)
                | Self::Decimal(bytes)
                | Self::BigNumber(bytes)
                | Self::Strings(_, bytes)
                | Self::Verbatim(_, bytes) => bytes.len(),
                Self::Array(items)
                | Self::Set(items)
                | Self::Map(items)
                | Self::Push(items)
                | Self::Pairs(items)
                | Self::PairMap(items) => items.iter().map(|item| item.size(overhead)).sum(),
                Self::Integer(_) | Self::Double(_) | Self::Null | Self::NullArray => 0,
            }
    }

    pub(crate) fn write(self, out: &mut Vec<u8>, version: RespVersion) {
        match self.write_header(out, version) {
            ReplyBody::Empty => {}
            ReplyBody::Bytes(bytes) => {
                out.extend_from_slice(&bytes);
                out.extend_from_slice(b"\r\n");
            }
            ReplyBody::Elements(all) => {
                for element in all {
                    match element {
                        Self::Bulk(bytes) => write_string(out, &bytes),
                        other => other.write(out, version),
                    }
                }
            }
        }
    }

    /// Appends the reply's header and returns its body. The caller writes the body, so that it can
    /// flush in between.
    #[inline(always)]
    pub(crate) fn write_header(self, out: &mut Vec<u8>, version: RespVersion) -> ReplyBody {
        let is_resp3 = version == RespVersion::Resp3;
        match self {
            Self::Status(text) => write_line(out, b'+', &text),
            Self::Error(text) => write_line(out, b'-', &text),
            Self::Integer(number) => {
                write_line(out, b':', itoa::Buffer::new().format(number).as_bytes())
            }

            // These arms are the encodings that only RESP3 has.
            Self::Double(number) if is_resp3 => {
                write_line(out, b',', format_double(number).as_bytes())
            }
            Self::Decimal(digits) if is_resp3 => write_line(out, b',', &digits),
            Self::Null | Self::NullArray if is_resp3 => write_line(out, b'_', b""),
            Self::BigNumber(digits) if is_resp3 => write_line(out, b'(', &digits),
            Self::Verbatim(format, bytes) if is_resp3 => {
                write_length(out, b'=', format.len() + b":".len() + bytes.len());
                out.extend_from_slice(&format);
                out.push(b':');
                ReplyBody::Bytes(bytes)
            }
            Self::Set(items) if is_resp3 => start_aggregate(out, b'~', items.len(), items),
            Self::Push(items) if is_resp3 => start_aggregate(out, b'>', items.len(), items),
            Self::Pairs(items) if is_resp3 => {
                start_aggregate(out, b'*', items.len() / 2, nest_pairs(items))
            }
            Self::Map(items) | Self::PairMap(items) if is_resp3 => {
                start_aggregate(out, b'%', items.len() / 2, items)
            }

            // These arms are the RESP2 encodings, which RESP3 shares for strings and arrays.
            Self::Double(number) => {
                write_string(out, format_double(number).as_bytes());
                ReplyBody::Empty
            }
            Self::Null => write_line(out, b'$', b"-1"),
            Self::NullArray => write_line(out, b'*', b"-1"),
            Self::Bulk(bytes)
            | Self::Decimal(bytes)
            | Self::BigNumber(bytes)
            | Self::Verbatim(_, bytes) => {
                write_length(out, b'$', bytes.len());
                ReplyBody::Bytes(bytes)
            }
            Self::Strings(count, mut encoded) => {
                write_length(out, b'*', count as usize);
                // The caller appends the CRLF of the last string.
                encoded.truncate(encoded.len().saturating_sub(b"\r\n".len()));
                ReplyBody::Bytes(encoded)
            }
            Self::PairMap(items) => start_aggregate(out, b'*', items.len() / 2, nest_pairs(items)),
            Self::Array(items)
            | Self::Set(items)
            | Self::Map(items)
            | Self::Push(items)
            | Self::Pairs(items) => start_aggregate(out, b'*', items.len(), items),
        }
    }
}

impl From<bool> for Reply {
    fn from(value: bool) -> Self {
        Self::Integer(value.into())
    }
}

impl From<u64> for Reply {
    fn from(count: u64) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }
}

impl From<Option<Bytes>> for Reply {
    fn from(bytes: Option<Bytes>) -> Self {
        bytes.map_or(Self::Null, Self::Bulk)
    }
}

/// Combines alternating replies into arrays of two.
pub(crate) fn nest_pairs(items: Vec<Reply>) -> Vec<Reply> {
    let mut items = items.into_iter();
    std::iter::from_fn(|| Some(Reply::Array(vec![items.next()?, items.next()?]))).collect()
}

/// Converts the contents of [`Reply::Strings`] to an ordinary array.
pub(crate) fn decode_strings(encoded: &Bytes) -> Reply {
    let mut rest = &encoded[..];
    let strings = std::iter::from_fn(|| take_string(&mut rest));
    Reply::Array(strings.map(|string| Reply::Bulk(encoded.slice_ref(string))).collect())
}

/// Splits off the first bulk string, or returns `None` at the end. The input is well-formed,
/// because this process has encoded it.
fn take_string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let header_end = memchr::memchr(b'\r', rest)?;
    let digits = rest.get(b"$".len()..header_end)?;
    let length = usize::try_from(integer(digits)?).ok()?;

    let (string, after) = rest.get(header_end + b"\r\n".len()..)?.split_at_checked(length)?;
    *rest = after.get(b"\r\n".len()..)?;
    Some(string)
}

/// Appends a bulk string or a null without constructing a `Reply`.
pub(crate) fn write_value(out: &mut Vec<u8>, value: Option<&Bytes>, version: RespVersion) {
    let Some(value) = value else {
        Reply::Null.write_header(out, version);
        return;
    };
    write_string(out, value);
}

pub(crate) fn write_string(out: &mut Vec<u8>, value: &[u8]) {
    write_length(out, b'$', value.len());
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

/// Appends the header of an array, a set, a map or a push, and returns its elements as the body.
#[inline]
fn start_aggregate(out: &mut Vec<u8>, kind: u8, count: usize, elements: Vec<Reply>) -> ReplyBody {
    write_length(out, kind, count);
    ReplyBody::Elements(elements)
}

/// Appends a type byte and a length. Most lengths are short, so those have fast paths.
fn write_length(out: &mut Vec<u8>, kind: u8, length: usize) {
    let digit = |unit: usize| b'0' + (length / unit % 10) as u8;
    match length {
        0..10 => out.extend_from_slice(&[kind, digit(1)]),
        10..100 => out.extend_from_slice(&[kind, digit(10), digit(1)]),
        100..1_000 => out.extend_from_slice(&[kind, digit(100), digit(10), digit(1)]),
        _ => out.extend([kind].iter().chain(itoa::Buffer::new().format(length).as_bytes())),
    }
    out.extend_from_slice(b"\r\n");
}

/// Appends a one-line reply. Line breaks are replaced with spaces, because the text may come from a
/// client and a line break would start another reply.
fn write_line(out: &mut Vec<u8>, kind: u8, text: &[u8]) -> ReplyBody {
    out.push(kind);
    out.extend(text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
    out.extend_from_slice(b"\r\n");
    ReplyBody::Empty
}
