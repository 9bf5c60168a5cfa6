//! The Rust functions behind the `cjson` and `cmsgpack` libraries of scripts. Each lifts the
//! interpreter's hard memory limit with `ScriptQuota::suspend`, and checks the quota itself.

use std::{cell::Cell, rc::Rc};

use mlua::{Function, Lua, LuaString, Table, Value};

use super::{
    codec_error::LuaCodecError,
    json_decode::{DecodeSettings, decode},
    json_encode::{EncodeSettings, InvalidNumbers, encode},
    msgpack_decode::unpack,
    msgpack_encode::pack,
    quota::ScriptQuota,
};
use crate::limits::TABLE_DEPTH_MAX;

/// The quota of the running script, which the interpreter shares with its native functions.
pub(super) type SharedQuota = Rc<Cell<ScriptQuota>>;

pub(super) fn json_encode_function(lua: &Lua, quota: SharedQuota) -> mlua::Result<Function> {
    lua.create_function(move |lua, arguments: (Value, usize, usize, Value, bool, i64, i64)| {
        let (value, depth_max, precision, invalid, converts_sparse, ratio, safe_length) = arguments;
        let settings = EncodeSettings {
            depth_max: depth_max.min(TABLE_DEPTH_MAX),
            precision,
            invalid_numbers: match invalid {
                Value::Boolean(false) => InvalidNumbers::Rejected,
                Value::Boolean(true) => InvalidNumbers::Written,
                _ => InvalidNumbers::Null,
            },
            converts_sparse,
            sparse_ratio: ratio,
            sparse_safe_length: safe_length,
        };

        ScriptQuota::suspend(lua, || {
            LuaCodecError::into_lua(lua, encode(lua, quota.get(), &value, settings))
        })
    })
}

pub(super) fn json_decode_function(lua: &Lua, quota: SharedQuota) -> mlua::Result<Function> {
    lua.create_function(move |lua, arguments: (LuaString, usize, bool, Option<Table>)| {
        let (json, depth_max, allows_invalid_numbers, array_mark) = arguments;
        let depth_max = depth_max.min(TABLE_DEPTH_MAX);
        let settings = DecodeSettings { depth_max, allows_invalid_numbers, array_mark };

        ScriptQuota::suspend(lua, || {
            LuaCodecError::into_lua(lua, decode(lua, quota.get(), &json.as_bytes(), settings))
        })
    })
}

pub(super) fn pack_function(lua: &Lua, quota: SharedQuota) -> mlua::Result<Function> {
    lua.create_function(move |lua, (values, count): (Table, u32)| {
        ScriptQuota::suspend(lua, || pack(lua, quota.get(), &values, count))
    })
}

pub(super) fn unpack_function(lua: &Lua, quota: SharedQuota) -> mlua::Result<Function> {
    lua.create_function(move |lua, (input, limit, offset): (LuaString, f64, f64)| {
        ScriptQuota::suspend(lua, || {
            let results = unpack(lua, quota.get(), &input.as_bytes(), limit as i64, offset as i64);
            LuaCodecError::into_lua(lua, results)
        })
    })
}
