//! Creates the environment of scripts, in which Luau's standard library behaves like that of Redis.
//! Where Redis's result is undefined or silently drops data, a function raises an error instead.
//!
//! Luau checks the deadline only when Lua code calls, returns or loops, and between the steps of a
//! pattern match. The chunks therefore also replace the functions that could run for hours without
//! reaching such a check. Each check reads the clock, so they avoid calls on their common paths.
//!
//! A *fast call* is Luau's way to run a standard function such as `type` without a call. It skips
//! the environment, and so the function's replacement, unless the arguments are unusual.

use std::{collections::BTreeSet, rc::Rc, sync::LazyLock};

use mlua::{
    FromLuaMulti, Function, IntoLuaMulti, Lua, Table, Value,
    chunk::{ChunkMode, Compiler},
};

use super::{
    codec_functions::{
        SharedQuota, json_decode_function, json_encode_function, pack_function, unpack_function,
    },
    interpreter::{command_function, require_thread_function, sha1_function},
    script_log::log_function,
};
use crate::{
    limits::TABLE_DEPTH_MAX,
    node::{REDIS_VERSION, REDIS_VERSION_NUMBER},
};

/// The globals whose fast calls give the results of Redis in a bounded time. Job queue scripts call
/// them so often that this more than pays for the replacements.
const FAST_GLOBALS: [&str; 11] = [
    "assert", "ipairs", "math", "next", "pairs", "select", "string", "table", "tostring", "type",
    "unpack",
];
/// The members of those globals whose fast calls give other results, or can take long.
const SLOW_MEMBERS: [&str; 4] = ["math.ldexp", "math.log", "table.clear", "table.create"];

static BYTECODE: LazyLock<[Vec<u8>; 7]> = LazyLock::new(|| {
    [
        include_str!("arguments.luau"),
        include_str!("string.luau"),
        include_str!("table.luau"),
        include_str!("math.luau"),
        include_str!("struct.luau"),
        include_str!("cjson.luau"),
        include_str!("environment.luau"),
    ]
    .map(|source| Compiler::new().compile(source).unwrap_or_default())
});

/// Returns the environment of all scripts, the runner of scripts and the runner of functions.
pub(super) fn install(lua: &Lua, quota: &SharedQuota) -> mlua::Result<(Table, Function, Function)> {
    let [arguments, string, table, math, structs, cjson, environment] = &*BYTECODE;
    let chunks = ChunkRunner::new(lua)?;
    // This holds what a script can change in the libraries. The runner resets it for each script.
    let running = lua.create_table()?;

    let arguments: Table = chunks.run(arguments, ())?;
    chunks.run::<()>(string, (&arguments, require_thread_function(lua, Rc::clone(quota))?))?;
    chunks.run::<()>(table, &arguments)?;
    chunks.run::<()>(math, (&arguments, &running))?;
    let structs: Table = chunks.run(structs, &arguments)?;

    let encode = json_encode_function(lua, Rc::clone(quota))?;
    let decode = json_decode_function(lua, Rc::clone(quota))?;
    let inputs = (&arguments, &running, encode, decode, Value::NULL, TABLE_DEPTH_MAX);
    let cjson: Table = chunks.run(cjson, inputs)?;

    let to_position: Function = arguments.raw_get("to_position")?;
    let natives = (
        command_function(lua)?,
        sha1_function(lua)?,
        log_function(lua)?,
        pack_function(lua, Rc::clone(quota))?,
        unpack_function(lua, Rc::clone(quota))?,
    );
    let inputs =
        (to_position, running, structs, cjson, REDIS_VERSION, REDIS_VERSION_NUMBER, natives);
    let (environment, script_runner, function_runner): (Table, _, _) =
        chunks.run(environment, inputs)?;

    environment.set_safeenv(true);
    Ok((environment, script_runner, function_runner))
}

/// Returns a compiler for a client's source code, which emits only the fast calls that are allowed.
pub(super) fn compiler_for(source: &[u8]) -> Compiler {
    // Luau makes no fast call through a global that it considers mutable. Listing every other word
    // of the source also covers the functions that a later version of Luau adds.
    let words = source.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
    let mut other_words: BTreeSet<&str> = words
        .filter_map(|word| str::from_utf8(word).ok())
        .filter(|word| !word.is_empty() && !FAST_GLOBALS.contains(word))
        .collect();

    // Luau ignores a disabled member if a global of the same name is mutable.
    for (_, member) in SLOW_MEMBERS.iter().filter_map(|name| name.split_once('.')) {
        other_words.remove(member);
    }

    Compiler::new().set_mutable_globals(other_words).set_disabled_builtins(SLOW_MEMBERS)
}

/// Runs the chunks in a copy of the globals that allows fast calls.
///
/// The globals themselves must never allow them. Luau would then resolve the names in a client's code
/// against those globals instead of the code's environment, which defeats the sandbox.
struct ChunkRunner<'a> {
    lua: &'a Lua,
    globals: Table,
}

impl<'a> ChunkRunner<'a> {
    fn new(lua: &'a Lua) -> mlua::Result<Self> {
        let globals = lua.create_table()?;
        lua.globals().for_each(|name: Value, value: Value| globals.raw_set(name, value))?;
        globals.set_safeenv(true);
        Ok(Self { lua, globals })
    }

    fn run<T: FromLuaMulti>(&self, bytecode: &[u8], inputs: impl IntoLuaMulti) -> mlua::Result<T> {
        let chunk = self.lua.load(bytecode).set_mode(ChunkMode::Binary).set_name("=redis");
        chunk.set_environment(self.globals.clone()).call(inputs)
    }
}
