//! Implements `cjson.encode` with the same rules and error messages as Redis.

use mlua::{Lua, Table, Value};

use super::{codec_error::LuaCodecError, convert::format_number, quota::ScriptQuota};

/// Strings are escaped in chunks of this size, and the quota is checked before each chunk.
const CHUNK_BYTES: usize = 16 << 10;
/// An array is rejected as sparse if its last index exceeds both this length and
/// [`SPARSE_RATIO`] times its number of elements.
const SPARSE_SAFE_LENGTH: i64 = 10;
const SPARSE_RATIO: i64 = 2;
/// The array length of a table that is encoded as an object. An empty table has this length too.
const NOT_AN_ARRAY: i64 = 0;
const BACKSPACE: u8 = 0x08;
const FORM_FEED: u8 = 0x0c;

pub(super) fn encode(
    lua: &Lua,
    quota: ScriptQuota,
    value: &Value,
    depth_max: usize,
    allows_invalid_numbers: bool,
) -> Result<Value, LuaCodecError> {
    let mut encoder =
        LuaJsonEncoder { lua, quota, depth_max, allows_invalid_numbers, json: Vec::new() };
    encoder.value(value, 0)?;
    Ok(Value::String(quota.create_string(lua, &encoder.json)?))
}

/// The recursive methods keep their stack frames small, because a document nested a thousand levels
/// deep must fit on a normal thread stack.
struct LuaJsonEncoder<'a> {
    lua: &'a Lua,
    quota: ScriptQuota,
    depth_max: usize,
    allows_invalid_numbers: bool,
    json: Vec<u8>,
}

impl LuaJsonEncoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<(), LuaCodecError> {
        let Value::Table(table) = value else { return self.scalar(value) };
        match self.array_length(table, depth + 1)? {
            NOT_AN_ARRAY => self.object(table, depth + 1),
            length => self.array(table, length, depth + 1),
        }
    }

    #[inline(never)]
    fn array(&mut self, table: &Table, length: i64, depth: usize) -> Result<(), LuaCodecError> {
        for index in 1..=length {
            self.json.push(if index == 1 { b'[' } else { b',' });
            self.value(&element(table, index)?, depth)?;
        }
        self.json.push(b']');
        Ok(())
    }

    #[inline(never)]
    fn object(&mut self, table: &Table, depth: usize) -> Result<(), LuaCodecError> {
        self.json.push(b'{');
        let mut pairs = table.pairs();
        while let Some(value) = self.next_field(&mut pairs)? {
            self.value(&value, depth)?;
        }
        self.json.push(b'}');
        Ok(())
    }

    /// Writes the name of the next field, and returns its value.
    #[inline(never)]
    fn next_field(
        &mut self,
        pairs: &mut impl Iterator<Item = mlua::Result<(Value, Value)>>,
    ) -> Result<Option<Value>, LuaCodecError> {
        let Some((name, value)) = pairs.next().transpose()? else { return Ok(None) };
        let is_first_field = self.json.last() == Some(&b'{');
        if !is_first_field {
            self.json.push(b',');
        }

        match name {
            Value::String(_) => self.scalar(&name)?,
            Value::Integer(_) | Value::Number(_) => {
                self.json.push(b'"');
                self.scalar(&name)?;
                self.json.push(b'"');
            }
            other => {
                return Err(unsupported(other.type_name(), "table key must be a number or string"));
            }
        }

        self.json.push(b':');
        Ok(Some(value))
    }

    /// Returns the length of a table whose keys are all positive integers, and [`NOT_AN_ARRAY`] for
    /// any other table.
    #[inline(never)]
    fn array_length(&self, table: &Table, depth: usize) -> Result<i64, LuaCodecError> {
        if depth > self.depth_max {
            return Err(LuaCodecError::Invalid(format!(
                "Cannot serialise, excessive nesting ({depth})"
            )));
        }
        self.check_quota()?;

        let mut count = 0;
        let mut last = 0;
        for pair in table.pairs::<Value, Value>() {
            let (Value::Integer(index @ 1..), _) = pair? else { return Ok(NOT_AN_ARRAY) };
            count += 1;
            last = index.max(last);
            self.quota.check_time()?;
        }

        if last > SPARSE_SAFE_LENGTH && last > count * SPARSE_RATIO {
            Err(unsupported("table", "excessively sparse array"))
        } else {
            Ok(last)
        }
    }

    #[inline(never)]
    fn scalar(&mut self, value: &Value) -> Result<(), LuaCodecError> {
        self.check_quota()?;

        let text = match value {
            Value::Nil | Value::LightUserData(_) => "null".into(),
            Value::Boolean(is_true) => is_true.to_string(),
            Value::Integer(number) => number.to_string(),
            Value::Number(number) if number.is_finite() || self.allows_invalid_numbers => {
                format_number(*number)
            }
            Value::Number(_) => return Err(unsupported("number", "must not be NaN or Inf")),
            Value::String(text) => return self.string(&text.as_bytes()),
            other => return Err(unsupported(other.type_name(), "type not supported")),
        };

        self.json.extend_from_slice(text.as_bytes());
        Ok(())
    }

    /// Writes a JSON string. As in Redis, bytes that are not valid UTF-8 are left unchanged.
    fn string(&mut self, text: &[u8]) -> Result<(), LuaCodecError> {
        self.json.push(b'"');

        for chunk in text.chunks(CHUNK_BYTES) {
            self.check_quota()?;
            for &byte in chunk {
                match byte {
                    b'"' | b'\\' | b'/' => self.json.extend([b'\\', byte]),
                    BACKSPACE => self.json.extend_from_slice(b"\\b"),
                    FORM_FEED => self.json.extend_from_slice(b"\\f"),
                    b'\t' | b'\n' | b'\r' => self.json.extend(byte.escape_ascii()),
                    ..0x20 | 0x7F => {
                        self.json.extend_from_slice(format!("\\u{byte:04x}").as_bytes())
                    }
                    _ => self.json.push(byte),
                }
            }
        }

        self.json.push(b'"');
        Ok(())
    }

    /// Checks the quota. The output is built outside the Lua heap, but it must fit in that heap
    /// when it is returned.
    fn check_quota(&self) -> mlua::Result<()> {
        self.quota.check(self.lua, self.json.len())
    }
}

/// Returns an array element. It is not inlined, so that the recursion needs less stack.
#[inline(never)]
fn element(table: &Table, index: i64) -> Result<Value, LuaCodecError> {
    Ok(table.raw_get(index)?)
}

fn unsupported(type_name: &str, reason: &str) -> LuaCodecError {
    LuaCodecError::Invalid(format!("Cannot serialise {type_name}: {reason}"))
}
