//! Implements `cmsgpack.unpack` and its variants with the same rules and error messages as Redis.
//!
//! The decoder does not recurse, and it never trusts a length in the input. A table grows only as
//! its elements are read, and a string is created only if all of its bytes are present.

use mlua::{Lua, Table, Value};
use rmp::{Marker, decode};

use super::{codec_error::LuaCodecError, quota::ScriptQuota};
use crate::limits::TABLE_DEPTH_MAX;

/// The indexes in the table of results that hold their number and the offset of the next value.
const COUNT_INDEX: i64 = 0;
const OFFSET_INDEX: i64 = 1;

/// Decodes up to `limit` values that start at `offset`, and returns what the script's call returns.
/// The first result is the offset of the next value, or -1 at the end of the input. If both `limit`
/// and `offset` are 0, the results are all of the values, without an offset.
///
/// The results are returned as one table, because the host would need to allocate a reference for
/// each separate result. They may include nil, so their number is stored at index 0.
pub(super) fn unpack(
    lua: &Lua,
    quota: ScriptQuota,
    input: &[u8],
    limit: i64,
    offset: i64,
) -> Result<Value, LuaCodecError> {
    let length = input.len();
    let (Ok(start), Ok(limit)) = (usize::try_from(offset), usize::try_from(limit)) else {
        // The message says "limit" but shows the length of the input, as it does in Redis.
        return Err(LuaCodecError::Invalid(format!(
            "Invalid request to unpack with offset of {offset} and limit of {length}."
        )));
    };
    let rest = input.get(start..).ok_or_else(|| {
        LuaCodecError::Invalid(format!("Start offset {offset} greater than input length {length}."))
    })?;

    let mut decoder = MessagePackDecoder { lua, quota, rest };
    let results = lua.create_table_with_capacity(2, 1)?;

    // The offset occupies the first result, although it is known only at the end.
    let returns_offset = limit != 0 || offset != 0;
    let offset_results = if returns_offset { 1 } else { 0 };
    let values_max = if returns_offset { limit } else { usize::MAX };

    let mut values = 0;
    while !decoder.rest.is_empty() && values < values_max {
        values += 1;
        results.raw_set(offset_results + values, decoder.value()?)?;
    }

    if returns_offset {
        let unread = decoder.rest.len();
        let next_offset = if unread == 0 { -1.0 } else { (length - unread) as f64 };
        results.raw_set(OFFSET_INDEX, next_offset)?;
    }
    results.raw_set(COUNT_INDEX, offset_results + values)?;
    Ok(Value::Table(results))
}

enum MessagePackToken {
    Scalar(Value),
    Array(u32),
    Map(u32),
}

impl MessagePackToken {
    const fn number(number: f64) -> Self {
        Self::Scalar(Value::Number(number))
    }
}

/// An array or a map whose elements are being read.
struct PartialTable {
    table: Table,
    is_map: bool,
    length: u32,
    stored: u32,
    /// The key of the map element whose value comes next.
    key: Option<Value>,
}

impl PartialTable {
    /// Adds the next element of an array, or the next key or value of a map.
    fn add(&mut self, value: Value) -> Result<(), LuaCodecError> {
        match self.key.take() {
            None if self.is_map => {
                self.key = Some(value);
                return Ok(());
            }
            None => self.table.raw_set(self.stored + 1, value)?,
            Some(Value::Nil) => return Err(invalid("table index is nil")),
            Some(Value::Number(key)) if key.is_nan() => return Err(invalid("table index is NaN")),
            Some(key) => self.table.raw_set(key, value)?,
        }

        self.stored += 1;
        Ok(())
    }
}

struct MessagePackDecoder<'a> {
    lua: &'a Lua,
    quota: ScriptQuota,
    rest: &'a [u8],
}

impl MessagePackDecoder<'_> {
    /// Reads one complete value.
    fn value(&mut self) -> Result<Value, LuaCodecError> {
        let mut open: Vec<PartialTable> = Vec::new();
        loop {
            let complete = open.pop_if(|partial| partial.stored == partial.length);
            let value = match complete {
                Some(partial) => Some(Value::Table(partial.table)),
                None => self.scalar_or_open_table(&mut open)?,
            };
            let Some(value) = value else { continue };

            let Some(parent) = open.last_mut() else { return Ok(value) };
            parent.add(value)?;
        }
    }

    /// Reads a scalar. If an array or a map starts instead, adds it to `open` and returns `None`.
    fn scalar_or_open_table(
        &mut self,
        open: &mut Vec<PartialTable>,
    ) -> Result<Option<Value>, LuaCodecError> {
        let token = self.token()?;
        let is_map = matches!(token, MessagePackToken::Map(_));
        let length = match token {
            MessagePackToken::Scalar(value) => return Ok(Some(value)),
            MessagePackToken::Array(length) | MessagePackToken::Map(length) => length,
        };

        if open.len() >= TABLE_DEPTH_MAX {
            return Err(LuaCodecError::Invalid(format!(
                "Input is nested more than {TABLE_DEPTH_MAX} levels deep."
            )));
        }

        let table = self.lua.create_table()?;
        open.push(PartialTable { table, is_map, length, stored: 0, key: None });
        Ok(None)
    }

    /// Reads a scalar, or the header of an array or a map.
    fn token(&mut self) -> Result<MessagePackToken, LuaCodecError> {
        self.quota.check(self.lua, 0)?;
        let input = &mut self.rest;
        let marker = Marker::from_u8(*input.first().ok_or_else(|| truncated(()))?);

        Ok(match marker {
            Marker::Null => {
                decode::read_nil(input).map_err(truncated)?;
                MessagePackToken::Scalar(Value::Nil)
            }
            Marker::True | Marker::False => MessagePackToken::Scalar(Value::Boolean(
                decode::read_bool(input).map_err(truncated)?,
            )),
            Marker::FixPos(_)
            | Marker::FixNeg(_)
            | Marker::U8
            | Marker::U16
            | Marker::U32
            | Marker::I8
            | Marker::I16
            | Marker::I32
            | Marker::I64 => MessagePackToken::number(
                decode::read_int::<i64, _>(input).map_err(truncated)? as f64,
            ),
            // Redis reads this type as a signed number too.
            Marker::U64 => {
                let number = decode::read_u64(input).map_err(truncated)?;
                MessagePackToken::number(number.cast_signed() as f64)
            }
            Marker::F32 => {
                MessagePackToken::number(decode::read_f32(input).map_err(truncated)?.into())
            }
            Marker::F64 => MessagePackToken::number(decode::read_f64(input).map_err(truncated)?),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                let length = decode::read_str_len(input).map_err(truncated)? as usize;
                let text = input.split_off(..length).ok_or_else(|| truncated(()))?;
                MessagePackToken::Scalar(Value::String(self.quota.create_string(self.lua, text)?))
            }
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
                MessagePackToken::Array(decode::read_array_len(input).map_err(truncated)?)
            }
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
                MessagePackToken::Map(decode::read_map_len(input).map_err(truncated)?)
            }
            // Redis supports neither the binary types nor the extension types.
            _ => return Err(invalid("Bad data format in input.")),
        })
    }
}

/// The marker is checked before each read, so a read can fail only because the input ends.
fn truncated<E>(_: E) -> LuaCodecError {
    invalid("Missing bytes in input.")
}

fn invalid(message: &str) -> LuaCodecError {
    LuaCodecError::Invalid(message.into())
}
