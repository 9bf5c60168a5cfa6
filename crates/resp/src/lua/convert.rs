//! Converts the replies of commands to Lua values, following the rules that Redis uses for RESP2 in
//! scripts.

use kvstore_structures::format_double;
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

/// Formats a number like `%.*g` in C, which keeps at most `precision` significant digits.
pub(super) fn format_significant(number: f64, precision: usize) -> String {
    if !number.is_finite() {
        return number.to_string().to_lowercase();
    }

    // Rounding takes several times as long, and the numbers in a job's JSON do not need it.
    let shortest = number.to_string();
    if shortest.len() <= precision && number.abs() >= 1e-4 {
        return shortest;
    }

    // A finite number in scientific notation always has an exponent.
    let decimals = precision.saturating_sub(1);
    let scientific = format!("{number:.decimals$e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    let exponent: isize = exponent.parse().unwrap_or_default();

    match decimals.checked_add_signed(-exponent) {
        Some(decimals) if exponent >= -4 => trim_fraction(&format!("{number:.decimals$}")).into(),
        _ => format!("{}e{exponent:+03}", trim_fraction(mantissa)),
    }
}

/// Removes the zeros at the end of a number's fraction, and the point if nothing else follows it.
fn trim_fraction(number: &str) -> &str {
    if number.contains('.') { number.trim_end_matches('0').trim_end_matches('.') } else { number }
}
