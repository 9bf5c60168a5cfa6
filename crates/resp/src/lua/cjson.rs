//! `cjson.encode` and `cjson.decode`. Each gives its result, or nil and the text of an error, which the library raises.

use std::fmt;

use mlua::{Lua, Table, Value};
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};

use crate::{escape, limits::TABLE_DEPTH_MAX};

/// Bytes of an encoded text. It is built outside the script's heap.
const TEXT_BYTES_MAX: usize = 16 << 20;

type Converted<'lua> = mlua::Result<(Value<'lua>, Option<String>)>;

pub(super) fn encode<'lua>(lua: &'lua Lua, value: Value<'lua>) -> Converted<'lua> {
    let mut json = Vec::new();
    Ok(match write(&mut json, value, 0) {
        Ok(()) => (Value::String(lua.create_string(json)?), None),
        Err(fault) => (Value::Nil, Some(format!("Cannot serialise {fault}"))),
    })
}

fn write(json: &mut Vec<u8>, value: Value<'_>, depth: usize) -> Result<(), String> {
    if json.len() > TEXT_BYTES_MAX {
        return Err("value: the text is too long".into());
    }
    match value {
        Value::Nil | Value::LightUserData(_) => json.extend_from_slice(b"null"),
        Value::Boolean(is_true) => json.extend_from_slice(is_true.to_string().as_bytes()),
        Value::Integer(number) => json.extend_from_slice(number.to_string().as_bytes()),
        Value::Number(number) if number.is_finite() => json.extend_from_slice(number.to_string().as_bytes()),
        Value::Number(_) => return Err("number: must not be NaN or Inf".into()),
        Value::String(text) => write_text(json, text.as_bytes()),
        Value::Table(_) if depth >= TABLE_DEPTH_MAX => return Err("table: excessive nesting".into()),
        Value::Table(table) => write_table(json, &table, depth + 1)?,
        other => return Err(format!("{}: type not supported", other.type_name())),
    }
    Ok(())
}

/// Bytes that are no UTF-8 stay as they are, as in Redis.
fn write_text(json: &mut Vec<u8>, text: &[u8]) {
    json.push(b'"');
    for byte in text {
        match byte {
            b'"' | b'\\' | b'/' => json.extend([b'\\', *byte]),
            8 => json.extend_from_slice(b"\\b"),
            12 => json.extend_from_slice(b"\\f"),
            b'\t' | b'\n' | b'\r' => json.extend(byte.escape_ascii()),
            ..0x20 | 0x7F => json.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
            _ => json.push(*byte),
        }
    }
    json.push(b'"');
}

/// A table whose keys are all positive whole numbers is an array.
fn write_table(json: &mut Vec<u8>, table: &Table<'_>, depth: usize) -> Result<(), String> {
    let pairs = || table.clone().pairs::<Value<'_>, Value<'_>>().map(|pair| pair.map_err(|error| error.to_string()));
    let indices = pairs().try_fold((0_i64, 0), |(count, last), pair| match pair {
        Ok((Value::Integer(index @ 1..), _)) => Some((count + 1, index.max(last))),
        _ => None,
    });
    if let Some((count, last @ 1..)) = indices {
        if last > 10 && i64::from(last) > count * 2 {
            return Err("table: excessively sparse array".into());
        }
        for index in 1..=last {
            json.push(if index == 1 { b'[' } else { b',' });
            write(json, table.raw_get(index).map_err(|error| error.to_string())?, depth)?;
        }
        json.push(b']');
        return Ok(());
    }
    json.push(b'{');
    for (place, pair) in pairs().enumerate() {
        let (name, value) = pair?;
        json.extend((place > 0).then_some(b','));
        match name {
            Value::String(name) => write_text(json, name.as_bytes()),
            Value::Integer(name) => write_text(json, name.to_string().as_bytes()),
            Value::Number(name) => write_text(json, name.to_string().as_bytes()),
            other => return Err(format!("{}: table key must be a number or string", other.type_name())),
        }
        json.push(b':');
        write(json, value, depth)?;
    }
    json.push(b'}');
    Ok(())
}

pub(super) fn decode<'lua>(lua: &'lua Lua, value: Value<'lua>) -> Converted<'lua> {
    let Some(text) = lua.coerce_string(value)? else {
        return Ok((Value::Nil, Some("bad argument #1 to 'decode' (string expected)".into())));
    };
    let text = escape::to_text(text.as_bytes());
    let mut json = serde_json::Deserializer::from_str(&text);
    match Builder(lua).deserialize(&mut json).and_then(|value| json.end().map(|()| value)) {
        Ok(value) => Ok((value, None)),
        // The builder fails for one reason alone.
        Err(error) if error.is_data() => Err(mlua::Error::MemoryError(error.to_string())),
        Err(error) => Ok((Value::Nil, Some(format!("Expected value but found invalid token: {error}")))),
    }
}

/// Builds a document on the script's heap, and so within its limit.
#[derive(Clone, Copy)]
struct Builder<'lua>(&'lua Lua);

impl<'de, 'lua> DeserializeSeed<'de> for Builder<'lua> {
    type Value = Value<'lua>;

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de, 'lua> Visitor<'de> for Builder<'lua> {
    type Value = Value<'lua>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(Value::NULL)
    }

    fn visit_bool<E>(self, is_true: bool) -> Result<Self::Value, E> {
        Ok(Value::Boolean(is_true))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Self::Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Self::Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Self::Value, E> {
        Ok(Value::Number(number))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
        self.0.create_string(escape::to_bytes(text)).map(Value::String).map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Self::Value, A::Error> {
        let table = self.0.create_table().map_err(de::Error::custom)?;
        while let Some(element) = elements.next_element_seed(self)? {
            table.raw_push(element).map_err(de::Error::custom)?;
        }
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let table = self.0.create_table().map_err(de::Error::custom)?;
        while let Some((name, value)) = members.next_entry_seed(self, self)? {
            table.raw_set(name, value).map_err(de::Error::custom)?;
        }
        Ok(Value::Table(table))
    }
}
