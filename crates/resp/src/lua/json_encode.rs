//! Implements `cjson.encode` with the same rules and error messages as Redis.

use mlua::{Lua, Table, Value};

use super::{codec_error::LuaCodecError, convert::format_significant, quota::ScriptQuota};

/// Strings are escaped in chunks of this size, and the quota is checked before each chunk.
const CHUNK_BYTES: usize = 16 << 10;
/// A table with a larger key is encoded as an object, because Redis keeps an index in 32 bits.
const INDEX_MAX: i64 = i32::MAX as i64;
const BACKSPACE: u8 = 0x08;
const FORM_FEED: u8 = 0x0c;

pub(super) struct EncodeSettings {
    pub(super) depth_max: usize,
    /// The number of significant digits of a number.
    pub(super) precision: usize,
    pub(super) invalid_numbers: InvalidNumbers,
    /// Whether a sparse array is encoded as an object instead of being rejected.
    pub(super) converts_sparse: bool,
    /// An array is sparse if its last index exceeds both `sparse_safe_length` and this multiple of
    /// its number of elements. With a ratio of 0, no array is sparse.
    pub(super) sparse_ratio: i64,
    pub(super) sparse_safe_length: i64,
}

/// The encoding of infinity and NaN.
#[derive(Clone, Copy)]
pub(super) enum InvalidNumbers {
    Rejected,
    Written,
    Null,
}

pub(super) fn encode(
    lua: &Lua,
    quota: ScriptQuota,
    value: &Value,
    settings: EncodeSettings,
) -> Result<Value, LuaCodecError> {
    let mut encoder = LuaJsonEncoder { lua, quota, settings, json: Vec::new() };
    encoder.value(value, 0)?;
    Ok(Value::String(quota.create_string(lua, &encoder.json)?))
}

/// The recursive methods keep their stack frames small, because a document nested a thousand levels
/// deep must fit on a normal thread stack.
struct LuaJsonEncoder<'a> {
    lua: &'a Lua,
    quota: ScriptQuota,
    settings: EncodeSettings,
    json: Vec<u8>,
}

impl LuaJsonEncoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<(), LuaCodecError> {
        let Value::Table(table) = value else { return self.scalar(value) };
        match self.array_length(table, depth + 1)? {
            None => self.object(table, depth + 1),
            Some(length) => self.array(table, length, depth + 1),
        }
    }

    #[inline(never)]
    fn array(&mut self, table: &Table, length: i64, depth: usize) -> Result<(), LuaCodecError> {
        self.json.push(b'[');
        for index in 1..=length {
            if index > 1 {
                self.json.push(b',');
            }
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

    /// Returns the length of a table that is encoded as an array. Such a table is marked as one, or
    /// has keys that are all positive integers.
    #[inline(never)]
    fn array_length(&self, table: &Table, depth: usize) -> Result<Option<i64>, LuaCodecError> {
        if depth > self.settings.depth_max {
            return Err(LuaCodecError::Invalid(format!(
                "Cannot serialise, excessive nesting ({depth})"
            )));
        }
        self.check_quota()?;

        if let Some(metatable) = table.metatable()
            && metatable.raw_get::<bool>("__is_cjson_array")?
        {
            return Ok(Some(table.raw_len() as i64));
        }

        let mut count = 0;
        let mut last = 0;
        for pair in table.pairs::<Value, Value>() {
            let (Value::Integer(index @ 1..=INDEX_MAX), _) = pair? else { return Ok(None) };
            count += 1;
            last = index.max(last);
            self.quota.check_time()?;
        }

        let EncodeSettings { converts_sparse, sparse_ratio, sparse_safe_length, .. } =
            self.settings;
        let is_sparse =
            sparse_ratio > 0 && last > sparse_safe_length && last > count * sparse_ratio;
        if is_sparse && !converts_sparse {
            return Err(unsupported("table", "excessively sparse array"));
        }
        Ok(if is_sparse || count == 0 { None } else { Some(last) })
    }

    #[inline(never)]
    fn scalar(&mut self, value: &Value) -> Result<(), LuaCodecError> {
        self.check_quota()?;

        let text = match value {
            Value::Nil | Value::LightUserData(_) => "null".into(),
            Value::Boolean(is_true) => is_true.to_string(),
            Value::Integer(number) => self.number(*number as f64)?,
            Value::Number(number) => self.number(*number)?,
            Value::String(text) => return self.string(&text.as_bytes()),
            other => return Err(unsupported(other.type_name(), "type not supported")),
        };

        self.json.extend_from_slice(text.as_bytes());
        Ok(())
    }

    fn number(&self, number: f64) -> Result<String, LuaCodecError> {
        match self.settings.invalid_numbers {
            InvalidNumbers::Rejected if !number.is_finite() => {
                Err(unsupported("number", "must not be NaN or Inf"))
            }
            InvalidNumbers::Null if !number.is_finite() => Ok("null".into()),
            _ => Ok(format_significant(number, self.settings.precision)),
        }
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
