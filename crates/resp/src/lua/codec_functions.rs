//! The Rust functions behind the `cjson` and `cmsgpack` libraries of scripts. Each lifts the
//! interpreter's hard memory limit with `ScriptQuota::suspend`, and checks the quota itself.

use std::{cell::Cell, rc::Rc};

use mlua::{Function, Lua, LuaString, Table, Value};

use super::{
    codec_error::LuaCodecError, json_decode::decode, json_encode::encode, msgpack_decode::unpack,
    msgpack_encode::pack, quota::ScriptQuota,
};

/// The quota of the running script, which the interpreter shares with its native functions.
pub(super) type SharedQuota = Rc<Cell<ScriptQuota>>;

pub(super) fn json_encode_function(lua: &Lua, quota: SharedQuota) -> mlua::Result<Function> {
    lua.create_function(move |lua, arguments: (Value, usize, bool)| {
        let (value, depth_max, allows_invalid_numbers) = arguments;
        ScriptQuota::suspend(lua, || {
            let json = encode(lua, quota.get(), &value, depth_max, allows_invalid_numbers);
            LuaCodecError::into_lua(lua, json)
        })
    })
}

pub(super) fn json_decode_function(lua: &Lua, quota: SharedQuota) -> mlua::Result<Function> {
    lua.create_function(move |lua, (json, depth_max): (LuaString, usize)| {
        ScriptQuota::suspend(lua, || {
            let value = decode(lua, quota.get(), &json.as_bytes(), depth_max);
            LuaCodecError::into_lua(lua, value)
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
