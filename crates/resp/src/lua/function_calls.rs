//! Runs a library's function in an interpreter, after evaluating the library if the calling token
//! has no instance of it there (`library_instances.rs`).

use std::time::Instant;

use kvstore_service::Caller;
use mlua::{Function, Table};

use super::{
    interpreter::{Interpreter, ScriptHost, ScriptInterruption, ScriptInvocation},
    library_instances::LibraryInstance,
    library_loader::{LibraryLoader, Registrations},
    quota::ScriptQuota,
};
use crate::{limits::INLINE_EVALUATION_MAX, protocol::reply::Reply};

/// A library whose top level has run.
pub(super) struct EvaluatedLibrary {
    chunk: Function,
    pub(super) registrations: Registrations,
}

impl Interpreter {
    /// Runs a function. After an error other than `EvaluatedTooLate`, the interpreter must not be
    /// used again.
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
            None => self.create_instance(invocation, caller, quota, &host)?,
        };

        let callback: Function = callbacks.raw_get(name).map_err(|_| {
            let text = format!("ERR the library no longer registers the function {name}");
            ScriptInterruption::Failed(text.into())
        })?;
        self.execute(&callback, invocation, quota, host)
    }

    /// Runs a library's top level.
    pub(super) fn evaluate_library(
        &self,
        sha: &str,
        bytecode: &[u8],
        quota: ScriptQuota,
    ) -> Result<EvaluatedLibrary, ScriptInterruption> {
        let quota = self.apply_quota(quota);
        let stopped = |_| self.cause_of_stop();

        let loader = self.loader().map_err(stopped)?;
        let shared_chunk = self.instances.borrow().chunk(sha);
        let chunk = match shared_chunk {
            Some(chunk) => chunk,
            None => loader.load(&self.lua, bytecode).map_err(stopped)?,
        };

        let result = loader.evaluate(&self.lua, &self.function_runner, &chunk, quota);
        let registrations = result.map_err(stopped)?.map_err(ScriptInterruption::Failed)?;
        Ok(EvaluatedLibrary { chunk, registrations })
    }

    /// Evaluates a library for a token, keeps the instance if possible, and returns its functions.
    fn create_instance(
        &self,
        invocation: &ScriptInvocation<'_>,
        caller: &Caller,
        quota: ScriptQuota,
        host: &ScriptHost<'_>,
    ) -> Result<Table, ScriptInterruption> {
        let started = Instant::now();
        let memory_before = self.lua.used_memory();

        // A large library needs more time than a script has on an async worker. Without the extra
        // time, that worker would never get an instance.
        let deadline = quota.deadline.max(started + INLINE_EVALUATION_MAX);
        let extended = ScriptQuota { deadline, ..quota };
        let EvaluatedLibrary { chunk, registrations } =
            self.evaluate_library(invocation.sha, invocation.bytecode, extended)?;

        let callbacks = registrations.callbacks().map_err(|_| self.cause_of_stop())?;
        let bytes = self.lua.used_memory().saturating_sub(memory_before);
        let instance = LibraryInstance { chunk, callbacks: callbacks.clone(), bytes };
        let is_kept =
            self.instances.borrow_mut().keep(invocation.sha, caller, instance, host.library_share);

        // If the call ran out of time now, the interpreter would be dropped with its new instance.
        let has_used_most_time = Instant::now() + started.elapsed() > quota.deadline;
        if is_kept && has_used_most_time && !quota.is_on_thread {
            return Err(ScriptInterruption::EvaluatedTooLate);
        }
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
