//! The error that the native parts of `cjson` and `cmsgpack` return.

use mlua::{Lua, LuaString, Value};

/// The reason why a conversion to or from JSON or MessagePack failed.
pub(super) enum LuaCodecError {
    /// An error that the script can catch, with its message.
    Invalid(String),
    /// The script ran out of time or memory.
    Fatal(Box<mlua::Error>),
}

impl LuaCodecError {
    /// Converts a result to the two values that the Lua code expects: the value, or nil and a
    /// message.
    pub(super) fn into_lua(
        lua: &Lua,
        result: Result<Value, Self>,
    ) -> mlua::Result<(Value, Option<LuaString>)> {
        match result {
            Ok(value) => Ok((value, None)),
            Err(Self::Invalid(message)) => Ok((Value::Nil, Some(lua.create_string(message)?))),
            Err(Self::Fatal(error)) => Err(*error),
        }
    }
}

impl From<mlua::Error> for LuaCodecError {
    fn from(error: mlua::Error) -> Self {
        Self::Fatal(Box::new(error))
    }
}
