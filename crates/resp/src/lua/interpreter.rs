//! A Luau interpreter with the Redis library. It runs one script at a time within a quota, and
//! executes commands through a callback.
//!
//! The *runner* is a Lua function from `environment.luau` that calls the script and returns the
//! script's own errors as values. `ScriptQuota::enforce` runs Lua code under a hard memory limit,
//! and `ScriptQuota::suspend` lifts that limit while a *native* function, which is written in Rust,
//! runs.

use std::{
    cell::{Cell, OnceCell, RefCell},
    rc::Rc,
    time::Instant,
};

use bytes::Bytes;
use kvstore_service::{Budget, Caller};
use mlua::{Function, Lua, LuaOptions, LuaString, StdLib, Table, Value, VmState, chunk::ChunkMode};

use super::{
    builtins,
    codec_functions::SharedQuota,
    convert::to_lua,
    export::LuaValueExporter,
    library_instances::LibraryInstances,
    library_loader::LibraryLoader,
    loaded_scripts::LoadedScripts,
    quota::{ELEMENT_BYTES, ScriptQuota},
};
use crate::{
    error::{CommandError, TIMED_OUT},
    handler::command::CommandResult,
    protocol::reply::Reply,
};

/// The size of the state of `math.random`.
const RANDOM_STATE_BITS: u32 = 48;

type CommandCallback<'a> = dyn FnMut(&Lua, &Table, usize) -> mlua::Result<Value> + 'a;

// Lends the running script's transaction to `redis.call`, whose Lua function is created only once.
scoped_tls_hkt::scoped_thread_local!(static mut COMMAND: for<'a> &'a mut CommandCallback<'a>);

/// A script with its arguments.
pub(crate) struct ScriptInvocation<'a> {
    pub(crate) sha: &'a str,
    pub(crate) bytecode: &'a [u8],
    pub(crate) entry: ScriptEntry<'a>,
    pub(crate) keys: &'a [Bytes],
    pub(crate) values: &'a [Bytes],
}

/// Which part of the code runs.
#[derive(Clone, Copy)]
pub(crate) enum ScriptEntry<'a> {
    Script,
    /// The code is a library, and one of its functions runs for this caller.
    Function {
        name: &'a str,
        caller: &'a Caller,
    },
}

/// The resources that a script can use outside its interpreter.
pub(super) struct ScriptHost<'a> {
    /// Runs a command, given as its name and arguments.
    pub(super) call: &'a mut dyn FnMut(&[Bytes]) -> CommandResult,
    pub(super) command_bytes_max: usize,
    /// The budget for values that are copied out of the heap.
    pub(super) budget: &'a Budget,
    /// The budget for the evaluated libraries that the interpreter keeps.
    pub(super) library_share: &'a Budget,
    /// Decides the random numbers of a script that does not call `math.randomseed`.
    pub(super) random_seed: u64,
}

/// Why an attempt to run a script ended without a reply.
#[derive(Debug)]
pub(super) enum ScriptInterruption {
    OutOfMemory,
    /// A pattern match may be too slow for an async worker.
    NeedsThread,

    Failed(CommandError),
    /// Like `Failed`, but the interpreter can be used again.
    FunctionFailed(CommandError),
}

pub(super) struct Interpreter {
    pub(super) environment: Table,
    script_runner: Function,
    pub(super) function_runner: Function,
    loaded: RefCell<LoadedScripts>,
    pub(super) loader: OnceCell<LibraryLoader>,
    pub(super) instances: RefCell<LibraryInstances>,
    quota: SharedQuota,
    pub(super) lua: Lua,
}

impl Interpreter {
    pub(super) fn new() -> mlua::Result<Self> {
        let libraries = StdLib::TABLE
            | StdLib::STRING
            | StdLib::MATH
            | StdLib::BIT
            | StdLib::DEBUG
            | StdLib::OS;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        // This quota is a placeholder, which `run` replaces for each script.
        let quota = ScriptQuota { deadline: Instant::now(), heap_bytes: 0, is_on_thread: true };
        let quota = Rc::new(Cell::new(quota));

        let (environment, script_runner, function_runner) = builtins::install(&lua, &quota)?;

        let interrupt_quota = Rc::clone(&quota);
        lua.set_interrupt(move |_| interrupt_quota.get().check_time().map(|()| VmState::Continue));
        Ok(Self {
            environment,
            script_runner,
            function_runner,
            loaded: RefCell::default(),
            loader: OnceCell::new(),
            instances: RefCell::default(),
            quota,
            lua,
        })
    }

    /// Runs a script. After an error the interpreter must not be used again.
    pub(super) fn run(
        &self,
        invocation: &ScriptInvocation<'_>,
        quota: ScriptQuota,
        host: ScriptHost<'_>,
    ) -> Result<Reply, ScriptInterruption> {
        let script = self.load(invocation).map_err(|_| ScriptInterruption::OutOfMemory)?;
        self.execute(&script, invocation, quota, host)
    }

    /// Runs a loaded script, or a library's function.
    pub(super) fn execute(
        &self,
        code: &Function,
        invocation: &ScriptInvocation<'_>,
        quota: ScriptQuota,
        host: ScriptHost<'_>,
    ) -> Result<Reply, ScriptInterruption> {
        let quota = self.apply_quota(quota);
        let mut commands = CommandRunner { host, quota, fatal_error: None };
        let result = self.call(code, invocation, &mut commands);

        if let Some(error) = commands.fatal_error {
            return Err(ScriptInterruption::Failed(error));
        }
        match result {
            Ok(answer) => answer.map_err(ScriptInterruption::Failed),
            Err(_) => Err(self.cause_of_stop()),
        }
    }

    /// Makes a quota the current one, and returns it. The kept libraries have their own reservations,
    /// so their memory is added.
    pub(super) fn apply_quota(&self, quota: ScriptQuota) -> ScriptQuota {
        let heap_bytes = quota.heap_bytes + self.instances.borrow().heap_bytes();
        let quota = ScriptQuota { heap_bytes, ..quota };
        self.quota.set(quota);
        quota
    }

    /// Ends the running script at this time at the latest.
    pub(super) fn stop_at(&self, deadline: Instant) {
        self.quota.update(|quota| ScriptQuota { deadline: deadline.min(quota.deadline), ..quota });
    }

    /// Returns why a runner has failed.
    pub(super) fn cause_of_stop(&self) -> ScriptInterruption {
        if self.quota.get().check_time().is_err() {
            return ScriptInterruption::Failed(TIMED_OUT);
        }

        // The only cause that is recorded in the app data is `NeedsThread`. The runner returns the
        // script's own errors as values, so an error with no cause comes from a failed allocation.
        let recorded_cause = self.lua.remove_app_data();
        recorded_cause.unwrap_or(ScriptInterruption::OutOfMemory)
    }

    /// Returns the script as a function.
    fn load(&self, invocation: &ScriptInvocation<'_>) -> mlua::Result<Function> {
        let mut loaded = self.loaded.borrow_mut();
        if let Some(function) = loaded.get(invocation.sha) {
            return Ok(function);
        }

        let chunk = self.lua.load(invocation.bytecode).set_mode(ChunkMode::Binary);
        let environment = self.environment.clone();
        let function =
            chunk.set_name("@user_script").set_environment(environment).into_function()?;

        loaded.insert(invocation.sha, invocation.bytecode.len(), &function);
        Ok(function)
    }

    /// Calls the script. The inner result is the script's reply or its own error, and the outer
    /// error means that the script was stopped.
    fn call(
        &self,
        code: &Function,
        invocation: &ScriptInvocation<'_>,
        commands: &mut CommandRunner<'_>,
    ) -> mlua::Result<CommandResult> {
        let budget = commands.host.budget;
        let lua = &self.lua;
        let quota = self.quota.get();

        let (runner, name, source_name) = match invocation.entry {
            ScriptEntry::Script => (&self.script_runner, invocation.sha, "user_script"),
            ScriptEntry::Function { name, .. } => (&self.function_runner, name, "user_function"),
        };

        let keys = create_list(lua, quota, invocation.keys)?;
        let values = create_list(lua, quota, invocation.values)?;
        let random_state = commands.host.random_seed >> (u64::BITS - RANDOM_STATE_BITS);
        let inputs = (random_state as f64, code, keys, values);

        let command: &mut CommandCallback<'_> =
            &mut |lua, arguments, count| commands.run(lua, arguments, count);

        let returned = COMMAND.set(command, || quota.enforce(lua, || runner.call(inputs)))?;
        match ScriptEnd::from_runner(returned) {
            ScriptEnd::Returned(value) => Ok(LuaValueExporter::new(quota, budget).reply(&value)),
            ScriptEnd::Raised { text, line } => {
                let position =
                    line.map(|line| format!(", on @{source_name}:{line}.")).unwrap_or_default();
                let text = format!("{} script: {name}{position}", text.to_string_lossy());
                Ok(Err(text.into()))
            }
            ScriptEnd::Stopped => Err(mlua::Error::runtime("the script was stopped")),
        }
    }
}

/// How a script has ended, according to the runner.
enum ScriptEnd {
    Returned(Value),
    Raised {
        text: LuaString,
        line: Option<i64>,
    },
    /// A command has failed with an error that the script must not catch.
    Stopped,
}

impl ScriptEnd {
    fn from_runner((has_succeeded, result, line): (Option<bool>, Value, Option<i64>)) -> Self {
        match (has_succeeded, result) {
            (Some(true), value) => Self::Returned(value),
            (Some(false), Value::String(text)) => Self::Raised { text, line },
            _ => Self::Stopped,
        }
    }
}

/// Runs the commands of one script.
struct CommandRunner<'a> {
    host: ScriptHost<'a>,
    quota: ScriptQuota,
    /// The error of a command that was rejected or hit a limit. It is kept outside the interpreter,
    /// so that the script cannot catch it with `pcall` and continue as if a key did not exist.
    fatal_error: Option<CommandError>,
}

impl CommandRunner<'_> {
    fn run(&mut self, lua: &Lua, arguments: &Table, count: usize) -> mlua::Result<Value> {
        let mut exporter = LuaValueExporter::new(self.quota, self.host.budget);
        let arguments = exporter.arguments(arguments, count, self.host.command_bytes_max);
        match arguments.and_then(|arguments| (self.host.call)(&arguments)) {
            Ok(reply) => to_lua(lua, self.quota, reply),
            Err(error @ CommandError::Text(_)) => to_lua(lua, self.quota, error.into_reply()),
            Err(error) => {
                self.fatal_error = Some(error);
                Err(mlua::Error::runtime("the command was rejected"))
            }
        }
    }
}

pub(crate) fn sha1_hex(bytes: &[u8]) -> String {
    sha1_smol::Sha1::from(bytes).digest().to_string()
}

fn create_list(lua: &Lua, quota: ScriptQuota, items: &[Bytes]) -> mlua::Result<Table> {
    quota.check(lua, items.len() * ELEMENT_BYTES)?;
    let table = lua.create_table_with_capacity(items.len(), 0)?;
    for item in items {
        table.raw_push(quota.create_string(lua, item)?)?;
    }
    Ok(table)
}

pub(super) fn command_function(lua: &Lua) -> mlua::Result<Function> {
    lua.create_function(|lua, (arguments, count): (Table, usize)| {
        ScriptQuota::suspend(lua, || COMMAND.with(|command| command(lua, &arguments, count)))
    })
}

pub(super) fn sha1_function(lua: &Lua) -> mlua::Result<Function> {
    lua.create_function(|lua, text: LuaString| {
        ScriptQuota::suspend(lua, || lua.create_string(sha1_hex(&text.as_bytes())))
    })
}

/// Creates the function with which `string.luau` stops a script that runs on an async
/// worker, so that it is repeated on a blocking thread.
pub(super) fn require_thread_function(lua: &Lua, quota: SharedQuota) -> mlua::Result<Function> {
    lua.create_function(move |lua, ()| {
        ScriptQuota::suspend(lua, || {
            if quota.get().is_on_thread {
                return Ok(());
            }

            lua.set_app_data(ScriptInterruption::NeedsThread);
            Err(mlua::Error::runtime("the script needs a blocking thread"))
        })
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Runs a script in a new interpreter with `spare_bytes` of memory beyond what the interpreter
    /// itself needs. Every command returns its arguments.
    fn run(source: &str, keys: &[Bytes], spare_bytes: usize) -> Result<Reply, ScriptInterruption> {
        let interpreter = Interpreter::new().unwrap();
        let bytecode = builtins::compiler_for(source.as_bytes()).compile(source).unwrap();
        let quota = ScriptQuota {
            deadline: Instant::now() + Duration::from_secs(600),
            heap_bytes: interpreter.lua.used_memory() + spare_bytes,
            is_on_thread: true,
        };
        let call = &mut |arguments: &[Bytes]| {
            Ok(Reply::Array(arguments.iter().cloned().map(Reply::Bulk).collect()))
        };
        let budget = &Budget::default();
        let host = ScriptHost {
            call,
            command_bytes_max: usize::MAX,
            budget,
            library_share: budget,
            random_seed: 1,
        };
        interpreter.run(
            &ScriptInvocation {
                sha: "",
                bytecode: &bytecode,
                entry: ScriptEntry::Script,
                keys,
                values: keys,
            },
            quota,
            host,
        )
    }

    #[test]
    fn every_memory_limit_yields_the_correct_result_or_out_of_memory() {
        let keys: Vec<Bytes> = (0..600).map(|number| format!("{number:060}").into()).collect();
        for source in [
            "return #KEYS + #ARGV",
            "return #redis.call('echo', unpack(KEYS))",
            "return {pcall(function() return #redis.pcall(unpack(KEYS)) + select('#', \
             string.byte(table.concat(KEYS), 1, 4000)) end)}",
            "local t = {} for i, key in ipairs(KEYS) do t[i] = {name = key} end return \
             #cjson.decode(cjson.encode(t))",
            "return {pcall(cjson.decode, cjson.encode(KEYS) .. '!')}",
            "local t = KEYS for i = 1, 300 do t = {t, {map = {[i] = redis.sha1hex(i)}}, \
             redis.error_reply('E ' .. i)} end return t",
            "local t = {} for i, key in ipairs(KEYS) do t[i] = {[key] = i / 7} end return \
             #cmsgpack.unpack(cmsgpack.pack(t))",
            "return select('#', cmsgpack.unpack_limit(cmsgpack.pack(unpack(KEYS)):rep(2), 900))",
            "return {pcall(cmsgpack.unpack, ('\\145'):rep(900) .. cmsgpack.pack(KEYS):sub(1, -2))}",
            "local t = {} for i = 1, 2000 do t[i] = bit.tohex(i * 2^60 + 2^70, -8) .. i end return \
             {bit.bxor(string.byte(table.concat(t), 1, 4000)), pcall(bit.bor, 1, t)}",
            "local t = redis.call(unpack(KEYS)) error(table.concat(t))",
        ] {
            let expected = format!("{:?}", run(source, &keys, 64 << 20));
            assert!(
                expected.starts_with("Ok(") || source.contains("error("),
                "{source}: {expected}"
            );
            // Luau allocates small objects in pages of 16 KiB, so these steps make each allocation
            // fail at least once.
            let results = (0..).map(|step| run(source, &keys, step * 4_096));
            let (mut failures, mut successes) = (0, 0);
            for result in results {
                if matches!(result, Err(ScriptInterruption::OutOfMemory)) {
                    failures += 1;
                } else {
                    assert!(format!("{result:?}") == expected, "{source}: {result:?}");
                    successes += 1;
                }
                if successes == 8 {
                    break;
                }
            }
            assert!(failures > 8, "the sweep started above the memory that {source} needs");
        }
    }

    #[test]
    fn forged_messagepack_length_allocates_nothing() {
        // These are the headers of a string, an array and a map, each with a length of 2^32 - 1.
        for marker in [0xDB, 0xDD, 0xDF] {
            let input = [marker, 0xFF, 0xFF, 0xFF, 0xFF].repeat(100);
            let source = "return select(2, pcall(cmsgpack.unpack, KEYS[1]))";
            let reply = run(source, &[input.into()], 256 << 10).unwrap();
            assert_eq!(reply, Reply::Bulk("Missing bytes in input.".into()));
        }
    }

    #[test]
    fn messagepack_conversions_stop_at_the_memory_limit() {
        for source in [
            "local t = {} for i = 1, 10 do t[i] = t end return pcall(cmsgpack.pack, t)",
            "return pcall(cmsgpack.pack, table.create(1e3, ('x'):rep(1e5)))",
            "return pcall(cmsgpack.unpack, ('\\144'):rep(1e5))",
        ] {
            let result = run(source, &[], 256 << 10);
            assert!(matches!(result, Err(ScriptInterruption::OutOfMemory)), "{source}: {result:?}");
        }
    }

    /// Scripts run on threads with 2 MiB of stack. This test keeps 128 KiB of that in reserve. An
    /// optimized build needs far less stack than a test build.
    #[test]
    fn deepest_recursion_fits_on_the_stack() {
        let source = "local list, map = {1}, {a = 1} for i = 2, 1000 do list, map = {list}, {a = map} end
            local function dive()
                local is_deeper = pcall(string.gsub, 'a', 'a', dive)
                if is_deeper then return end
                cjson.decode(cjson.encode(list)) cjson.encode(map) string.match('', ('(a?)'):rep(32))
                cmsgpack.pack(list, map) list = cmsgpack.unpack(('\\145'):rep(1000) .. '\\1')
                map.is_reached = true
            end
            dive() return map.is_reached and list";
        let thread = std::thread::Builder::new()
            .stack_size((2 << 20) - (128 << 10))
            .spawn(move || run(source, &[], 64 << 20).map(|reply| reply.memory_bytes()));
        assert_eq!(thread.unwrap().join().unwrap().unwrap(), 1_001 * size_of::<Reply>());
    }
}
