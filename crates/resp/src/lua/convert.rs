//! Converts the replies of commands to Lua values, following the rules that Redis uses for RESP2 in
//! scripts.

use kvstore_service::format_double;
use mlua::{Lua, Value};

use super::quota::{ELEMENT_BYTES, ScriptQuota};
use crate::protocol::reply::{Reply, decode_strings, nest_pairs};

/// Converts a command's reply to a Lua value.
pub(super) fn to_lua(lua: &Lua, quota: ScriptQuota, reply: Reply) -> mlua::Result<Value> {
    match reply {
        Reply::Status(text) => tagged_table(lua, quota, "ok", &text),
        Reply::Error(text) => tagged_table(lua, quota, "err", &text),
        Reply::Integer(number) => Ok(Value::Number(number as f64)),
        Reply::Double(number) => to_lua(lua, quota, Reply::bulk(format_double(number))),
        Reply::Strings(_, encoded) => to_lua(lua, quota, decode_strings(&encoded)),
        Reply::PairMap(elements) => to_lua(lua, quota, Reply::Array(nest_pairs(elements))),
        Reply::Bulk(bytes)
        | Reply::Decimal(bytes)
        | Reply::BigNumber(bytes)
        | Reply::Verbatim(_, bytes) => quota.create_string(lua, &bytes).map(Value::String),
        Reply::Null | Reply::NullArray => Ok(Value::Boolean(false)),
        Reply::Array(elements)
        | Reply::Set(elements)
        | Reply::Map(elements)
        | Reply::Pairs(elements)
        | Reply::Push(elements) => {
            quota.check(lua, elements.len() * ELEMENT_BYTES)?;
            let table = lua.create_table_with_capacity(elements.len(), 0)?;
            for element in elements {
                table.raw_push(to_lua(lua, quota, element)?)?;
            }
            Ok(Value::Table(table))
        }
    }
}

/// Creates a table such as `{ok = "..."}`.
fn tagged_table(lua: &Lua, quota: ScriptQuota, tag: &str, text: &[u8]) -> mlua::Result<Value> {
    lua.create_table_from([(tag, quota.create_string(lua, text)?)]).map(Value::Table)
}

/// Returns the shortest string that parses back to the same number.
pub(super) fn format_number(number: f64) -> String {
    let magnitude = number.abs();
    if magnitude == 0.0 {
        "0".into()
    } else if !number.is_finite() {
        number.to_string().to_lowercase()
    } else if magnitude < 1e-9 {
        format!("{number:e}")
    } else if magnitude >= 1e21 {
        format!("{number:e}").replace('e', "e+")
    } else {
        number.to_string()
    }
}
