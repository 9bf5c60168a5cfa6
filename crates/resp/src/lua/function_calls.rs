//! Runs a library's function in an interpreter, after evaluating the library if the calling token
//! has no instance of it there (`library_instances.rs`).

use std::time::Instant;

use kvstore_service::{Budget, Caller};
use mlua::{Function, Table};

use super::{
    interpreter::{Interpreter, ScriptHost, ScriptInterruption, ScriptInvocation},
    library_instances::LibraryInstance,
    library_loader::{Evaluation, LibraryLoader},
    quota::ScriptQuota,
};
use crate::{error::TIMED_OUT, limits::INLINE_EVALUATION_MAX, protocol::reply::Reply};

impl Interpreter {
    /// Runs a function. After an error other than `FunctionFailed`, the interpreter must not be used
    /// again.
    pub(super) fn run_function(
        &self,
        invocation: &ScriptInvocation<'_>,
        name: &str,
        caller: &Caller,
        quota: ScriptQuota,
        host: ScriptHost<'_>,
    ) -> Result<Reply, ScriptInterruption> {
        let kept = self.instances.borrow().callbacks(invocation.sha, caller).cloned();
        let callbacks = match kept {
            Some(callbacks) => callbacks,
            None => {
                let callbacks =
                    self.create_instance(invocation, caller, quota, host.library_share)?;

                // A call that started now would be interrupted, which discards the new instance.
                if quota.check_time().is_err() {
                    return Err(ScriptInterruption::FunctionFailed(TIMED_OUT));
                }
                callbacks
            }
        };

        let callback: Function = callbacks.raw_get(name).map_err(|_| {
            let text = format!("ERR the library no longer registers the function {name}");
            ScriptInterruption::Failed(text.into())
        })?;

        match self.execute(&callback, invocation, quota, host) {
            // The function may have stopped halfway through a change of the library's variables.
            // It cannot change anything else in the interpreter.
            Err(ScriptInterruption::Failed(error)) => {
                self.instances.borrow_mut().reset(invocation.sha, caller);
                Err(ScriptInterruption::FunctionFailed(error))
            }
            result => result,
        }
    }

    /// Returns a library's top level as a function.
    pub(super) fn load_library(&self, bytecode: &[u8]) -> Result<Function, ScriptInterruption> {
        let chunk = self.loader().and_then(|loader| loader.load(&self.lua, bytecode));
        chunk.map_err(|_| self.cause_of_stop())
    }

    /// Runs a library's top level.
    pub(super) fn evaluate_library(
        &self,
        chunk: &Function,
        evaluation: Evaluation,
        quota: ScriptQuota,
    ) -> Result<Table, ScriptInterruption> {
        let quota = self.apply_quota(quota);
        let loader = self.loader().map_err(|_| self.cause_of_stop())?;

        match loader.evaluate(&self.lua, &self.function_runner, chunk, evaluation, quota) {
            Ok(result) => result.map_err(ScriptInterruption::Failed),
            Err(_) => Err(self.cause_of_stop()),
        }
    }

    /// Evaluates a library for a token, keeps the instance if possible, and returns its functions.
    fn create_instance(
        &self,
        invocation: &ScriptInvocation<'_>,
        caller: &Caller,
        quota: ScriptQuota,
        share: &Budget,
    ) -> Result<Table, ScriptInterruption> {
        self.apply_quota(quota);
        let memory_before = self.lua.used_memory();

        let shared_chunk = self.instances.borrow().chunk(invocation.sha);
        let chunk = match shared_chunk {
            Some(chunk) => chunk,
            None => self.load_library(invocation.bytecode)?,
        };

        // A large library needs more time than a script has on an async worker. Without the extra
        // time, that worker would never get an instance.
        let deadline = quota.deadline.max(Instant::now() + INLINE_EVALUATION_MAX);
        let quota = ScriptQuota { deadline, ..quota };
        let callbacks = self.evaluate_library(&chunk, Evaluation::Callbacks, quota)?;

        let bytes = self.lua.used_memory().saturating_sub(memory_before);
        let instance = LibraryInstance { chunk, callbacks: callbacks.clone(), bytes };
        self.instances.borrow_mut().keep(invocation.sha, caller, instance, share);
        Ok(callbacks)
    }

    /// Creates the loader on first use, so that an interpreter that only runs scripts has none.
    fn loader(&self) -> mlua::Result<&LibraryLoader> {
        if let Some(loader) = self.loader.get() {
            return Ok(loader);
        }

        let loader = LibraryLoader::new(&self.lua, &self.environment)?;
        Ok(self.loader.get_or_init(|| loader))
    }
}
