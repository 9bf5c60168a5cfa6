//! Implements `cmsgpack.unpack` and its variants with the same rules and error messages as Redis.

use mlua::{Lua, Value};

use super::{codec_error::LuaCodecError, msgpack_values::MessagePackDecoder, quota::ScriptQuota};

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
