//! Runs the top level of a function library in an interpreter. `functions.luau` implements
//! `redis.register_function`, and this module converts what the library has registered.

use std::sync::LazyLock;

use kvstore_service::LibraryFunction;
use kvstore_types::escape;
use mlua::{
    Function, Lua, LuaString, Table, Value,
    chunk::{ChunkMode, Compiler},
};

use super::quota::ScriptQuota;
use crate::{error::CommandError, limits::FUNCTION_NAME_BYTES_MAX};

static BYTECODE: LazyLock<Vec<u8>> =
    LazyLock::new(|| Compiler::new().compile(include_str!("functions.luau")).unwrap_or_default());

pub(super) struct LibraryLoader {
    environment: Table,
    evaluate: Function,
}

/// What a library's top level has registered.
pub(super) struct Registrations(Table);

impl LibraryLoader {
    pub(super) fn new(lua: &Lua, script_environment: &Table) -> mlua::Result<Self> {
        let chunk = lua.load(&**BYTECODE).set_mode(ChunkMode::Binary).set_name("=redis");
        let (environment, evaluate) = chunk.call((script_environment, FUNCTION_NAME_BYTES_MAX))?;
        Ok(Self { environment, evaluate })
    }

    /// Returns a library's top level as a function.
    pub(super) fn load(&self, lua: &Lua, bytecode: &[u8]) -> mlua::Result<Function> {
        let chunk = lua.load(bytecode).set_mode(ChunkMode::Binary).set_name("@user_function");
        chunk.set_environment(self.environment.clone()).into_function()
    }

    /// Runs a library's top level through the interpreter's `function_runner`. The inner error is the
    /// library's own, and the outer error means that the library was stopped.
    pub(super) fn evaluate(
        &self,
        lua: &Lua,
        function_runner: &Function,
        chunk: &Function,
        quota: ScriptQuota,
    ) -> mlua::Result<Result<Registrations, CommandError>> {
        let outcome: (Option<bool>, Value) =
            quota.enforce(lua, || function_runner.call((&self.evaluate, chunk)))?;

        match outcome {
            (Some(true), Value::Table(registered)) => Ok(Ok(Registrations(registered))),
            (Some(false), Value::String(text)) => {
                let text = text.to_string_lossy();
                Ok(Err(format!("ERR Error registering functions: {text}").into()))
            }
            _ => Err(mlua::Error::runtime("the library was stopped")),
        }
    }
}

impl Registrations {
    /// Returns the functions, keyed by their names.
    pub(super) fn callbacks(&self) -> mlua::Result<Table> {
        self.0.raw_get("callbacks")
    }

    /// Returns the properties of the functions, or `None` if their descriptions exceed `bytes_max`.
    /// Many functions can share one long string, so the size of the heap does not limit them.
    pub(super) fn describe(&self, bytes_max: usize) -> mlua::Result<Option<Vec<LibraryFunction>>> {
        let definitions: Table = self.0.raw_get("definitions")?;
        let mut functions = Vec::new();
        let mut bytes = 0;

        for definition in definitions.sequence_values::<Table>() {
            let function = describe_function(&definition?)?;
            bytes += function.description.as_ref().map_or(0, String::len);
            if bytes > bytes_max {
                return Ok(None);
            }
            functions.push(function);
        }
        Ok(Some(functions))
    }
}

fn describe_function(definition: &Table) -> mlua::Result<LibraryFunction> {
    let description: Option<LuaString> = definition.raw_get("description")?;
    let flags: Option<Vec<String>> = definition.raw_get("flags")?;

    let mut function = LibraryFunction::default();
    function.name = definition.raw_get("name")?;
    function.description = description.map(|text| escape::to_text(&text.as_bytes()).into_owned());
    function.flags = flags.unwrap_or_default();
    Ok(function)
}
