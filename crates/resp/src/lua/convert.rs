//! Conversions between Lua's values and the protocol's, by Redis's rules for RESP2 within scripts.

use bytes::Bytes;
use mlua::{Lua, MultiValue, Table, Value};

use crate::{
    command::Answer,
    error::{Failure, REPLY_TOO_LARGE},
    limits::TABLE_DEPTH_MAX,
    reply::Reply,
};

/// A command's reply as a script gets it.
pub(super) fn to_lua(lua: &Lua, reply: Reply) -> mlua::Result<Value<'_>> {
    let tagged = |tag, text: &[u8]| lua.create_table_from([(tag, lua.create_string(text)?)]).map(Value::Table);
    match reply {
        Reply::Status(text) => tagged("ok", &text),
        Reply::Error(text) => tagged("err", &text),
        Reply::Integer(number) => Ok(Value::Number(number as f64)),
        Reply::Double(number) => Ok(Value::Number(number)),
        Reply::Bulk(bytes) | Reply::Text(bytes) => lua.create_string(bytes).map(Value::String),
        Reply::Null | Reply::NullArray => Ok(Value::Boolean(false)),
        Reply::Array(all) | Reply::Set(all) | Reply::Map(all) | Reply::Push(all) => {
            let table = lua.create_table_with_capacity(all.len(), 0)?;
            all.into_iter().try_for_each(|element| table.raw_push(to_lua(lua, element)?))?;
            Ok(Value::Table(table))
        }
    }
}

/// The arguments of `redis.call`. One string may be given many times, so their copies have a limit.
pub(super) fn to_arguments(values: MultiValue<'_>, mut room: usize) -> Result<Vec<Bytes>, Failure> {
    let argument = |value| match value {
        Value::String(text) => {
            room = room.checked_sub(text.as_bytes().len()).ok_or(Failure::Limit("the script's command is too large"))?;
            Ok(Bytes::copy_from_slice(text.as_bytes()))
        }
        Value::Integer(number) => Ok(number.to_string().into()),
        Value::Number(number) => Ok(number.to_string().to_lowercase().into()),
        _ => Err(Failure::text("ERR Lua redis lib command arguments must be strings or integers")),
    };
    values.into_iter().map(argument).collect()
}

/// A script's result as its client gets it. Tables may hold themselves, or each other many times: `room` is the bytes that are left.
pub(super) fn to_reply(value: Value<'_>, depth: usize, room: &mut usize) -> Answer {
    let reply = match value {
        Value::Boolean(true) => Reply::Integer(1),
        Value::Integer(number) => Reply::Integer(number.into()),
        Value::Number(number) => Reply::Integer(number as i64),
        Value::String(text) => Reply::Bulk(Bytes::copy_from_slice(text.as_bytes())),
        Value::Table(_) if depth >= TABLE_DEPTH_MAX => return Err(Failure::text("ERR reached lua stack limit")),
        Value::Table(table) => {
            *room = room.checked_sub(size_of::<Reply>()).ok_or(REPLY_TOO_LARGE)?;
            return table_to_reply(&table, depth + 1, room);
        }
        _ => Reply::Null,
    };
    *room = room.checked_sub(reply.weight()).ok_or(REPLY_TOO_LARGE)?;
    Ok(reply)
}

fn table_to_reply(table: &Table<'_>, depth: usize, room: &mut usize) -> Answer {
    let broken = |error: mlua::Error| Failure::from(format!("ERR {error}"));
    let member = |name| table.raw_get::<_, Value<'_>>(name).map_err(broken);
    for (name, tagged) in [("err", Reply::Error as fn(Bytes) -> Reply), ("ok", Reply::Status)] {
        if let Value::String(text) = member(name)? {
            *room = room.checked_sub(text.as_bytes().len()).ok_or(REPLY_TOO_LARGE)?;
            return Ok(tagged(Bytes::copy_from_slice(text.as_bytes())));
        }
    }
    let mut elements = Vec::new();
    match (member("double")?, member("map")?, member("set")?) {
        (Value::Integer(number), ..) => Ok(Reply::Double(number.into())),
        (Value::Number(number), ..) => Ok(Reply::Double(number)),
        (_, Value::Table(map), _) => {
            for pair in map.pairs() {
                let (name, value) = pair.map_err(broken)?;
                elements.extend([to_reply(name, depth, room)?, to_reply(value, depth, room)?]);
            }
            Ok(Reply::Map(elements))
        }
        (_, _, Value::Table(set)) => {
            for pair in set.pairs::<_, Value<'_>>() {
                elements.push(to_reply(pair.map_err(broken)?.0, depth, room)?);
            }
            Ok(Reply::Set(elements))
        }
        _ => {
            for element in table.clone().sequence_values() {
                elements.push(to_reply(element.map_err(broken)?, depth, room)?);
            }
            Ok(Reply::Array(elements))
        }
    }
}
