//! Encodes and decodes the values that appear in peer requests and replies: keys, values, entry
//! headers and patches.

use bytes::Bytes;
use kvstore_types::{
    DecodeError, Edit, Expiry, Header, Key, MediaType, Patch, PatchError, Ttl, Value,
    encoding::{Reader as _, Writer as _},
};

use crate::raft_types::codec::decode_utf8;

pub(crate) type DecodeResult<T> = Result<T, DecodeError>;

// The tags of a patch's edit.
const EDIT_KEEP: u8 = 0;
const EDIT_INCREMENT: u8 = 1;
const EDIT_MERGE: u8 = 2;
const EDIT_INCREMENT_FOR: u8 = 3;

// The tags of a patch's expiry.
const EXPIRY_KEEP: u8 = 0;
const EXPIRY_SET: u8 = 1;

/// Reads a message body from front to back. Decoded values are slices of the body, not copies.
pub(crate) struct BodyReader<'a> {
    bytes: &'a Bytes,
    pub(crate) rest: &'a [u8],
}

impl<'a> BodyReader<'a> {
    pub(crate) fn new(bytes: &'a Bytes) -> Self {
        Self { bytes, rest: bytes }
    }

    pub(crate) fn string(&mut self) -> DecodeResult<&'a str> {
        decode_utf8(self.rest.take_bytes()?)
    }

    pub(crate) fn varint(&mut self) -> DecodeResult<u64> {
        self.rest.take_varint()
    }

    /// Reads a varint as a `usize`, such as a length or an index.
    pub(crate) fn size(&mut self) -> DecodeResult<usize> {
        usize::try_from(self.varint()?).map_err(|_| DecodeError::OutOfRange)
    }

    pub(crate) fn tag(&mut self) -> DecodeResult<u8> {
        self.rest.take_u8()
    }

    pub(crate) fn key(&mut self) -> DecodeResult<Key> {
        Key::from_stored(self.rest.take_bytes()?).map_err(|_| DecodeError::OutOfRange)
    }

    pub(crate) fn header(&mut self) -> DecodeResult<Header> {
        Header::decode(&mut self.rest)
    }

    pub(crate) fn value(&mut self) -> DecodeResult<Value> {
        let media_type = match self.string()? {
            "" => None,
            name => Some(MediaType::new(name).map_err(|_| DecodeError::OutOfRange)?),
        };
        Ok(Value::from_stored(self.bytes.slice_ref(self.rest.take_bytes()?), media_type))
    }

    pub(crate) fn list<T>(
        &mut self,
        mut read_item: impl FnMut(&mut Self) -> DecodeResult<T>,
    ) -> DecodeResult<Vec<T>> {
        let count = self.varint()?;
        (0..count).map(|_| read_item(self)).collect()
    }
}

pub(crate) fn put_value(out: &mut Vec<u8>, value: &Value) {
    // An empty name means that the value has no media type.
    out.put_bytes(value.media_type.as_ref().map_or("", MediaType::as_str).as_bytes());
    out.put_bytes(&value.bytes);
}

pub(crate) fn put_optional_header(out: &mut Vec<u8>, header: Option<&Header>) {
    out.push(u8::from(header.is_some()));
    if let Some(header) = header {
        header.encode(out);
    }
}

pub(crate) fn take_optional_header(body: &mut BodyReader<'_>) -> DecodeResult<Option<Header>> {
    if body.tag()? == 0 { Ok(None) } else { body.header().map(Some) }
}

/// Reads an optional TTL. Zero means no TTL.
pub(crate) fn take_ttl(body: &mut BodyReader<'_>) -> DecodeResult<Option<Ttl>> {
    match body.varint()? {
        0 => Ok(None),
        code => Ttl::from_code(code).map(Some).map_err(|_| DecodeError::OutOfRange),
    }
}

pub(crate) fn put_patch(out: &mut Vec<u8>, Patch { edit, expiry, value_bytes_max }: &Patch) {
    match edit {
        Edit::Keep => out.push(EDIT_KEEP),
        Edit::Increment(delta) => {
            out.push(EDIT_INCREMENT);
            out.extend_from_slice(&delta.to_le_bytes());
        }
        Edit::Merge(patch) => {
            out.push(EDIT_MERGE);
            out.put_bytes(patch.as_bytes());
        }
        Edit::IncrementFor { by: delta, initial_ttl } => {
            out.push(EDIT_INCREMENT_FOR);
            out.extend_from_slice(&delta.to_le_bytes());
            out.put_varint(initial_ttl.code());
        }
    }

    match expiry {
        Expiry::Keep => out.push(EXPIRY_KEEP),
        Expiry::Set(ttl) => {
            out.push(EXPIRY_SET);
            out.put_varint(ttl.map_or(0, Ttl::code));
        }
    }

    out.put_varint(*value_bytes_max as u64);
}

pub(crate) fn take_patch(body: &mut BodyReader<'_>) -> DecodeResult<Patch> {
    let edit = match body.tag()? {
        EDIT_KEEP => Edit::Keep,
        EDIT_INCREMENT => Edit::Increment(i64::from_le_bytes(body.rest.take_array()?)),
        EDIT_MERGE => Edit::Merge(body.string()?.to_owned()),
        EDIT_INCREMENT_FOR => Edit::IncrementFor {
            by: i64::from_le_bytes(body.rest.take_array()?),
            initial_ttl: take_ttl(body)?.ok_or(DecodeError::OutOfRange)?,
        },
        _ => return Err(DecodeError::OutOfRange),
    };

    let expiry = match body.tag()? {
        EXPIRY_KEEP => Expiry::Keep,
        EXPIRY_SET => Expiry::Set(take_ttl(body)?),
        _ => return Err(DecodeError::OutOfRange),
    };

    Ok(Patch { edit, expiry, value_bytes_max: body.size()? })
}

/// Writes a tag and a size. Only `TooLarge` has a size, so the other errors write 0 in its place.
pub(crate) fn put_patch_conflict(out: &mut Vec<u8>, reason: PatchError) {
    let (tag, bytes) = match reason {
        PatchError::Absent => (0, 0),
        PatchError::NotJson => (1, 0),
        PatchError::NotInteger => (2, 0),
        PatchError::SumTooLarge => (3, 0),
        PatchError::TooLarge { bytes } => (4, bytes as u64),
    };

    out.push(tag);
    out.put_varint(bytes);
}

pub(crate) fn take_patch_conflict(body: &mut BodyReader<'_>) -> DecodeResult<PatchError> {
    let tag = body.tag()?;
    let bytes = body.size()?;

    Ok(match tag {
        0 => PatchError::Absent,
        1 => PatchError::NotJson,
        2 => PatchError::NotInteger,
        3 => PatchError::SumTooLarge,
        4 => PatchError::TooLarge { bytes },
        _ => return Err(DecodeError::OutOfRange),
    })
}
