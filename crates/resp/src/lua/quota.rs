//! The time and memory limits of a script, and the checks with which Rust code enforces them.
//!
//! Luau reports a failed allocation with a C++ exception, which aborts the process if it reaches a
//! Rust frame that it cannot unwind through. The allocator's hard limit therefore applies only
//! while Lua code runs. Rust code runs without that limit and checks the quota before it allocates.

use std::time::Instant;

use mlua::{Lua, LuaString};

/// The memory that a table needs for each element.
pub(super) const ELEMENT_BYTES: usize = 16;

#[derive(Debug, Clone, Copy)]
pub(super) struct ScriptQuota {
    pub(super) deadline: Instant,
    pub(super) heap_bytes: usize,
    /// Whether the script runs on a blocking thread instead of an async worker.
    pub(super) is_on_thread: bool,
}

impl ScriptQuota {
    /// Runs Lua code under the hard limit.
    pub(super) fn enforce<T>(
        self,
        lua: &Lua,
        run: impl FnOnce() -> mlua::Result<T>,
    ) -> mlua::Result<T> {
        with_limit(lua, self.heap_bytes, run)
    }

    /// Runs a Rust callback without the hard limit.
    pub(super) fn suspend<T>(lua: &Lua, run: impl FnOnce() -> mlua::Result<T>) -> mlua::Result<T> {
        // Zero means no limit, and also spares each allocation a protected call.
        with_limit(lua, 0, run)
    }

    pub(super) fn check_time(self) -> mlua::Result<()> {
        if Instant::now() < self.deadline {
            Ok(())
        } else {
            Err(mlua::Error::runtime("the script ran out of time"))
        }
    }

    /// Checks that the deadline has not passed and that the heap has space for `bytes` more bytes.
    pub(super) fn check(self, lua: &Lua, bytes: usize) -> mlua::Result<()> {
        if lua.used_memory().saturating_add(bytes) > self.heap_bytes {
            return Err(mlua::Error::MemoryError("the script's heap is full".into()));
        }
        self.check_time()
    }

    pub(super) fn create_string(self, lua: &Lua, bytes: &[u8]) -> mlua::Result<LuaString> {
        self.check(lua, bytes.len())?;
        lua.create_string(bytes)
    }
}

fn with_limit<T>(
    lua: &Lua,
    limit: usize,
    run: impl FnOnce() -> mlua::Result<T>,
) -> mlua::Result<T> {
    let previous = lua.set_memory_limit(limit)?;
    let result = run();
    lua.set_memory_limit(previous)?;
    result
}
