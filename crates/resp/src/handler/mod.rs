//! The interface between the execution of a run and the handlers of its commands.

pub(crate) mod arguments;
pub(crate) mod call;
pub(crate) mod command;
mod key_names;
pub(crate) mod properties;
pub(crate) mod run_state;
pub(crate) mod side_effects;
mod spec;
pub(crate) mod subcommands;
pub(crate) mod table;
mod tracked_reads;
