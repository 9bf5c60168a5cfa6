//! Implements `cmsgpack.pack`, which chooses the same MessagePack encodings as Redis.

use mlua::{Lua, LuaString, Table, Value};
use rmp::encode::{self, ByteBuf};

use super::quota::ScriptQuota;
use crate::limits::PACK_DEPTH_MAX;

/// Encodes the first `count` elements of `values`, one after another.
pub(super) fn pack(
    lua: &Lua,
    quota: ScriptQuota,
    values: &Table,
    count: u32,
) -> mlua::Result<LuaString> {
    let mut encoder = MessagePackEncoder { lua, quota, output: ByteBuf::new() };
    encoder.elements(values, count, 0)?;
    quota.create_string(lua, encoder.output.as_slice())
}

struct MessagePackEncoder<'a> {
    lua: &'a Lua,
    quota: ScriptQuota,
    output: ByteBuf,
}

impl MessagePackEncoder<'_> {
    fn elements(&mut self, table: &Table, count: u32, depth: usize) -> mlua::Result<()> {
        (1..=count).try_for_each(|index| self.value(&table.raw_get(index)?, depth))
    }

    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.check_quota(0)?;
        match value {
            Value::Table(table) if depth < PACK_DEPTH_MAX => self.table(table, depth + 1),
            _ => self.scalar(value),
        }
    }

    /// Writes an array if the table's keys are exactly 1 to n, and a map otherwise. An empty table
    /// is an array.
    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let mut count = 0_u32;
        let mut last = 0;
        table.for_each(|key: Value, _: Value| {
            // Any other key counts as an index that is too large for an array.
            let index = if let Value::Integer(index @ 1..) = key { index } else { i64::MAX };
            count += 1;
            last = index.max(last);
            self.quota.check_time()
        })?;

        // Distinct positive keys are exactly 1 to n if the largest one equals their number.
        if last == i64::from(count) {
            let Ok(_) = encode::write_array_len(&mut self.output, count);
            return self.elements(table, count, depth);
        }

        let Ok(_) = encode::write_map_len(&mut self.output, count);
        table.for_each(|key: Value, value: Value| {
            self.value(&key, depth)?;
            self.value(&value, depth)
        })
    }

    /// Writes a value in its shortest exact form. A value that MessagePack cannot represent, such
    /// as a function, becomes nil.
    #[inline(never)]
    fn scalar(&mut self, value: &Value) -> mlua::Result<()> {
        let output = &mut self.output;

        match *value {
            Value::Boolean(is_true) => {
                let Ok(()) = encode::write_bool(output, is_true);
            }
            // mlua uses this variant for every integer that fits in 64 bits, except for -0.
            Value::Integer(number) => {
                let Ok(_) = encode::write_sint(output, number);
            }
            Value::Number(number) => {
                let single = number as f32;
                // The comparison matches -0, which is written as the integer 0.
                let Ok(()) = if number == 0.0 {
                    encode::write_sint(output, 0).map(drop)
                } else if f64::from(single) == number {
                    encode::write_f32(output, single)
                } else {
                    encode::write_f64(output, number)
                };
            }
            Value::String(ref text) => self.string(&text.as_bytes())?,
            _ => {
                let Ok(()) = encode::write_nil(output);
            }
        }
        Ok(())
    }

    /// Writes a string. Like Redis, it uses the text type even if the bytes are not UTF-8.
    fn string(&mut self, text: &[u8]) -> mlua::Result<()> {
        self.check_quota(text.len())?;
        let length = u32::try_from(text.len()).map_err(mlua::Error::runtime)?;
        let Ok(_) = encode::write_str_len(&mut self.output, length);
        self.output.as_mut_vec().extend_from_slice(text);
        Ok(())
    }

    /// Checks the quota before `bytes` more bytes are written. The output is built outside the Lua
    /// heap, but it must fit in that heap when it is returned.
    fn check_quota(&self, bytes: usize) -> mlua::Result<()> {
        self.quota.check(self.lua, self.output.as_slice().len() + bytes)
    }
}
