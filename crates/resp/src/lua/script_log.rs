//! Implements `redis.log`. While a script may be running on a wrong guess, the interpreter holds its
//! messages, which then become [side effects](crate::handler::side_effects).

use mlua::{Function, Lua, LuaString};

use crate::{
    error::display_bytes,
    handler::side_effects::{log_script_message, logs_script_messages},
    limits::POSTPONED_EFFECTS_BYTES_MAX,
};

#[derive(Default)]
struct HeldMessages {
    texts: Vec<String>,
    bytes: usize,
}

pub(super) fn log_function(lua: &Lua) -> mlua::Result<Function> {
    lua.create_function(|lua, text: LuaString| {
        if !logs_script_messages() {
            return Ok(());
        }

        let text = display_bytes(&text.as_bytes()).to_string();
        match lua.app_data_mut::<HeldMessages>() {
            // Further messages are not needed, because the held ones already cut the run short.
            Some(held) if held.bytes > POSTPONED_EFFECTS_BYTES_MAX => {}
            Some(mut held) => {
                held.bytes += size_of::<String>() + text.len();
                held.texts.push(text);
            }
            None => log_script_message(&text),
        }
        Ok(())
    })
}

/// Keeps the following messages out of the log, until [`take_messages`] is called.
pub(super) fn hold_messages(lua: &Lua) {
    if logs_script_messages() {
        lua.set_app_data(HeldMessages::default());
    }
}

pub(super) fn take_messages(lua: &Lua) -> Vec<String> {
    lua.remove_app_data::<HeldMessages>().map(|held| held.texts).unwrap_or_default()
}
