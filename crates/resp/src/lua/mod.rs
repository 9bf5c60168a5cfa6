//! Scripts, run by Luau: compiling, the interpreter of each thread, and the limits of time and memory. A script is the closure of a
//! transaction, so whatever ends it undoes it. It knows commands through the table of its context alone.

mod cjson;
mod convert;

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Instant,
};

use bytes::Bytes;
use mlua::{ChunkMode, Compiler, Function, Lua, LuaOptions, MultiValue, RegistryKey, StdLib, Table, Value, VmState};

use crate::{
    command::{Answer, Context, Kind},
    error::{Failure, TOO_LONG, shown},
    limits::{REPLIES_BYTES_MAX, SCRIPT_BYTES_MAX, SCRIPT_HEAPS_BYTES},
    node::Script,
    reply::Reply,
};

/// Luau's compiler recurses as deep as a text is nested, up to a limit of its own.
const COMPILER_STACK_BYTES: usize = 64 << 20;

/// Whether a script may write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// A script with its arguments.
pub(crate) struct Invocation<'a> {
    pub(crate) sha: &'a str,
    pub(crate) bytecode: &'a [u8],
    pub(crate) keys: &'a [Bytes],
    pub(crate) values: &'a [Bytes],
    pub(crate) access: Access,
}

pub(crate) fn sha1_hex(bytes: &[u8]) -> String {
    sha1_smol::Sha1::from(bytes).digest().to_string()
}

/// Compiles a client's text. Bytecode is never taken from a client: Luau trusts it.
pub(crate) fn compile(text: &[u8]) -> Result<Script, Failure> {
    if text.len() > SCRIPT_BYTES_MAX {
        return Err(format!("ERR a script has at most {SCRIPT_BYTES_MAX} bytes").into());
    }
    let (shebang, body) = text.split_at(if text.starts_with(b"#!") { memchr::memchr(b'\n', text).unwrap_or(text.len()) } else { 0 });
    let is_read_only = has_no_writes_flag(shebang)?;
    let compiled = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(COMPILER_STACK_BYTES);
        thread.spawn_scoped(scope, || Compiler::new().compile(body)).ok()?.join().ok()
    });
    match compiled.ok_or(Failure::Limit("no thread is left to compile the script"))? {
        // Luau gives an error as a zero and its text.
        fault if fault.first() == Some(&0) => {
            let fault = String::from_utf8_lossy(fault.get(1..).unwrap_or_default());
            Err(format!("ERR Error compiling script (new function): user_script{fault}").into())
        }
        bytecode => Ok(Script { bytecode: bytecode.into(), is_read_only }),
    }
}

/// Reads a first line such as `#!lua flags=no-writes`.
fn has_no_writes_flag(shebang: &[u8]) -> Result<bool, Failure> {
    let mut words = shebang.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    if let Some(engine) = words.next().filter(|engine| *engine != b"#!lua") {
        return Err(format!("ERR Unexpected engine in script shebang: {}", shown(engine)).into());
    }
    let mut is_read_only = false;
    for option in words {
        let flags = option.strip_prefix(b"flags=").ok_or_else(|| format!("ERR Unknown lua shebang option: {}", shown(option)))?;
        for flag in flags.split(|byte| *byte == b',') {
            match flag {
                b"no-writes" => is_read_only = true,
                b"" | b"allow-oom" | b"allow-stale" | b"no-cluster" | b"allow-cross-slot-keys" => {}
                _ => return Err(format!("ERR Unexpected flag in script shebang: {}", shown(flag)).into()),
            }
        }
    }
    Ok(is_read_only)
}

thread_local! {
    /// Making one takes longer than most scripts do.
    static INTERPRETER: RefCell<Option<Interpreter>> = const { RefCell::new(None) };
}

/// Why a try of a script ended without a reply.
enum Interruption {
    OutOfMemory,
    Failed(Failure),
}

/// Runs a script, on a thread that may block. Most need little memory, so it is tried with a larger heap only after a smaller one.
pub(crate) fn run(context: &mut Context<'_>, invocation: &Invocation<'_>) -> Answer {
    let database = context.client.database;
    for (attempt, heap) in SCRIPT_HEAPS_BYTES.into_iter().enumerate() {
        let _share = (attempt > 0).then(|| context.view.reserve(heap)).transpose()?;
        let interpreter = INTERPRETER.take().map_or_else(Interpreter::new, Ok).map_err(|error| format!("ERR {error}"))?;
        let result = context.atomically(|context| interpreter.run(context, invocation, heap));
        // A script's SELECT ends with it.
        if context.client.database != database {
            context.settings().database = database;
        }
        match result {
            Err(Interruption::OutOfMemory) => {}
            Err(Interruption::Failed(failure)) => return Err(failure),
            Ok(reply) => {
                INTERPRETER.set((attempt == 0).then_some(interpreter));
                return Ok(reply);
            }
        }
    }
    Err(Failure::Limit("the script needs too much memory, and was undone"))
}

struct Interpreter {
    lua: Lua,
    environment: RegistryKey,
    runner: RegistryKey,
    deadline: Rc<Cell<Instant>>,
}

impl Interpreter {
    fn new() -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::DEBUG, LuaOptions::new())?;
        let natives = (
            lua.create_function(|_, text: mlua::String<'_>| Ok(sha1_hex(text.as_bytes())))?,
            lua.create_function(|_, text: mlua::String<'_>| {
                tracing::debug!(text = ?shown(text.as_bytes()), "a script logs");
                Ok(())
            })?,
            lua.create_function(cjson::encode)?,
            lua.create_function(cjson::decode)?,
            Value::NULL,
        );
        let (environment, runner): (Table<'_>, Function<'_>) = lua.load(include_str!("library.luau")).set_name("=redis").call(natives)?;
        let (environment, runner) = (lua.create_registry_value(environment)?, lua.create_registry_value(runner)?);
        let deadline = Rc::new(Cell::new(Instant::now()));
        let until = Rc::clone(&deadline);
        lua.set_interrupt(
            move |_| if Instant::now() < until.get() { Ok(VmState::Continue) } else { Err(mlua::Error::runtime("time is up")) },
        );
        Ok(Self { lua, environment, runner, deadline })
    }

    fn run(&self, context: &mut Context<'_>, invocation: &Invocation<'_>, heap: usize) -> Result<Reply, Interruption> {
        self.deadline.set(context.deadline);
        let mut fatal = None;
        let result = self.lua.set_memory_limit(heap).and_then(|_| self.call(context, invocation, &mut fatal));
        match (fatal, result) {
            (Some(failure), _) => Err(Interruption::Failed(failure)),
            (None, Ok(answer)) => answer.map_err(Interruption::Failed),
            (None, Err(_)) if context.check_deadline().is_err() => Err(Interruption::Failed(TOO_LONG)),
            (None, Err(error)) if is_out_of_memory(&error) => Err(Interruption::OutOfMemory),
            (None, Err(error)) => Err(Interruption::Failed(format!("ERR {}", error.to_string().lines().next().unwrap_or_default()).into())),
        }
    }

    /// `fatal` takes a refusal or a limit that a command meets: the script must not go on as if the key were absent.
    fn call(&self, context: &mut Context<'_>, invocation: &Invocation<'_>, fatal: &mut Option<Failure>) -> mlua::Result<Answer> {
        let lua = &self.lua;
        let environment: Table<'_> = lua.registry_value(&self.environment)?;
        let script = lua.load(invocation.bytecode).set_mode(ChunkMode::Binary).set_name("@user_script").set_environment(environment);
        let list = |all: &[Bytes]| convert::to_lua(lua, Reply::Array(all.iter().cloned().map(Reply::Bulk).collect()));
        let (script, keys, values) = (script.into_function()?, list(invocation.keys)?, list(invocation.values)?);
        let runner: Function<'_> = lua.registry_value(&self.runner)?;
        lua.scope(|scope| {
            let command =
                scope.create_function_mut(|lua, arguments: MultiValue<'_>| match command(context, invocation.access, arguments) {
                    Ok(reply) => convert::to_lua(lua, reply),
                    Err(failure @ Failure::Text(_)) => convert::to_lua(lua, failure.into_reply()),
                    Err(failure) => {
                        *fatal = Some(failure);
                        Err(mlua::Error::runtime("refused"))
                    }
                })?;
            let (result, fault, line): (Value<'_>, Option<mlua::String<'_>>, Option<i64>) = runner.call((script, command, keys, values))?;
            let Some(fault) = fault else { return Ok(convert::to_reply(result, 0, &mut { REPLIES_BYTES_MAX })) };
            let place = line.map(|line| format!(", on @user_script:{line}.")).unwrap_or_default();
            Ok(Err(format!("{} script: {}{place}", fault.to_string_lossy(), invocation.sha).into()))
        })
    }
}

fn is_out_of_memory(error: &mlua::Error) -> bool {
    match error {
        mlua::Error::MemoryError(_) => true,
        mlua::Error::CallbackError { cause, .. } => is_out_of_memory(cause),
        // Once the limit is reached, mlua's error handler drops the error's text.
        mlua::Error::RuntimeError(text) => text == "<nil>" || text.starts_with("not enough memory"),
        _ => false,
    }
}

/// What `redis.call` and `redis.pcall` do.
fn command(context: &mut Context<'_>, access: Access, arguments: MultiValue<'_>) -> Answer {
    let arguments = convert::to_arguments(arguments, context.node.service.limits().body_bytes_max)?;
    let (name, rest) = arguments.split_first().ok_or(Failure::text("ERR Please specify at least one argument for this redis lib call"))?;
    let (_, spec) = context.table.find(name).ok_or(Failure::text("ERR Unknown Redis command called from script"))?;
    if !spec.takes(arguments.len()) {
        return Err(Failure::text("ERR Wrong number of args calling Redis command from script"));
    }
    if matches!(spec.kind, Kind::Session | Kind::Script | Kind::Mode) {
        return Err(Failure::text("ERR This Redis command is not allowed from script"));
    }
    if access == Access::Read && spec.writes() {
        return Err(Failure::text("ERR Write commands are not allowed from read-only scripts."));
    }
    context.call(spec, rest)
}
