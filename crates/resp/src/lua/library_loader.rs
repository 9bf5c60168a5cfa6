//! Runs the top level of a function library in an interpreter. `functions.luau` implements
//! `redis.register_function`.

use std::sync::LazyLock;

use mlua::{
    Function, Lua, Table, Value,
    chunk::{ChunkMode, Compiler},
};

use super::quota::ScriptQuota;
use crate::{error::CommandError, limits::FUNCTION_NAME_BYTES_MAX};

static BYTECODE: LazyLock<Vec<u8>> =
    LazyLock::new(|| Compiler::new().compile(include_str!("functions.luau")).unwrap_or_default());

pub(super) struct LibraryLoader {
    environment: Table,
    definitions_of: Function,
    callbacks_of: Function,
}

/// What an evaluation of a library returns.
#[derive(Clone, Copy)]
pub(super) enum Evaluation {
    /// A list with the name, description and flags of each function. This checks a new library.
    Definitions,
    /// The functions of a stored library, keyed by their names.
    Callbacks,
}

impl LibraryLoader {
    pub(super) fn new(lua: &Lua, script_environment: &Table) -> mlua::Result<Self> {
        let chunk = lua.load(&**BYTECODE).set_mode(ChunkMode::Binary).set_name("=redis");
        let (environment, definitions_of, callbacks_of) =
            chunk.call((script_environment, FUNCTION_NAME_BYTES_MAX))?;
        Ok(Self { environment, definitions_of, callbacks_of })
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
        evaluation: Evaluation,
        quota: ScriptQuota,
    ) -> mlua::Result<Result<Table, CommandError>> {
        let evaluate = match evaluation {
            Evaluation::Definitions => &self.definitions_of,
            Evaluation::Callbacks => &self.callbacks_of,
        };

        // The top level cannot reach the standard library, so it needs no random state and must not
        // make fast calls (see `builtins`).
        self.environment.set_safeenv(false);
        let returned = quota.enforce(lua, || function_runner.call((Value::Nil, evaluate, chunk)));
        self.environment.set_safeenv(true);

        match returned? {
            (Some(true), Value::Table(result)) => Ok(Ok(result)),
            (Some(false), Value::String(text)) => {
                let text = text.to_string_lossy();
                Ok(Err(format!("ERR Error registering functions: {text}").into()))
            }
            _ => Err(mlua::Error::runtime("the library was stopped")),
        }
    }
}
