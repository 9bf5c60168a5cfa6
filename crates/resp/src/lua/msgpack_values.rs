//! Reads MessagePack values into Lua values, for `cmsgpack.unpack`.
//!
//! The decoder does not recurse, and it never trusts a length in the input. A table grows only as
//! its elements are read, and a string is created only if all of its bytes are present.

use mlua::{Lua, Table, Value};
use rmp::{Marker, decode};

use super::{codec_error::LuaCodecError, quota::ScriptQuota};
use crate::limits::TABLE_DEPTH_MAX;

pub(super) struct MessagePackDecoder<'a> {
    pub(super) lua: &'a Lua,
    pub(super) quota: ScriptQuota,
    pub(super) rest: &'a [u8],
}

enum MessagePackToken {
    Scalar(Value),
    /// The header of a table, with its number of elements.
    Table(TableKind, u32),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TableKind {
    Array,
    Map,
}

/// An array or a map whose elements are being read.
struct PartialTable {
    table: Table,
    kind: TableKind,
    length: u32,
    stored: u32,
    /// The key of the map element whose value comes next.
    key: Option<Value>,
}

impl MessagePackDecoder<'_> {
    /// Reads one complete value.
    pub(super) fn value(&mut self) -> Result<Value, LuaCodecError> {
        let mut open: Vec<PartialTable> = Vec::new();
        loop {
            let value = if let Some(complete) = open.pop_if(|table| table.is_complete()) {
                Value::Table(complete.table)
            } else {
                match self.token()? {
                    MessagePackToken::Scalar(value) => value,
                    MessagePackToken::Table(kind, length) => {
                        open.push(self.open_table(kind, length, open.len())?);
                        continue;
                    }
                }
            };

            let Some(parent) = open.last_mut() else { return Ok(value) };
            parent.add(value)?;
        }
    }

    fn open_table(
        &self,
        kind: TableKind,
        length: u32,
        depth: usize,
    ) -> Result<PartialTable, LuaCodecError> {
        if depth >= TABLE_DEPTH_MAX {
            return Err(LuaCodecError::Invalid(format!(
                "Input is nested more than {TABLE_DEPTH_MAX} levels deep."
            )));
        }

        Ok(PartialTable { table: self.lua.create_table()?, kind, length, stored: 0, key: None })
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
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => MessagePackToken::Table(
                TableKind::Array,
                decode::read_array_len(input).map_err(truncated)?,
            ),
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => MessagePackToken::Table(
                TableKind::Map,
                decode::read_map_len(input).map_err(truncated)?,
            ),
            // Redis supports neither the binary types nor the extension types.
            _ => return Err(invalid("Bad data format in input.")),
        })
    }
}

impl MessagePackToken {
    const fn number(number: f64) -> Self {
        Self::Scalar(Value::Number(number))
    }
}

impl PartialTable {
    const fn is_complete(&self) -> bool {
        self.stored == self.length
    }

    /// Adds the next element of an array, or the next key or value of a map.
    fn add(&mut self, value: Value) -> Result<(), LuaCodecError> {
        match self.key.take() {
            None if self.kind == TableKind::Map => {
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

/// The marker is checked before each read, so a read can fail only because the input ends.
fn truncated<E>(_: E) -> LuaCodecError {
    invalid("Missing bytes in input.")
}

fn invalid(message: &str) -> LuaCodecError {
    LuaCodecError::Invalid(message.into())
}
