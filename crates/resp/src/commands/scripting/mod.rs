//! The commands for Lua scripts and functions. `lua/` has the interpreter that runs them.

pub(super) mod admin;
pub(super) mod eval;
pub(super) mod functions;
