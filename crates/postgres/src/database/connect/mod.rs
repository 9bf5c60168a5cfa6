//! Opens connections to the database, and cancels their statements. The pool and the commands that
//! change or examine the database all connect through `ConnectTarget` (`target.rs`).

mod announced_process;
pub(super) mod cancel;
pub(super) mod connection_string;
pub(super) mod parameters;
pub(super) mod target;
mod tls;
