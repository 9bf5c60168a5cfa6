//! The interface between the execution of a run and the handlers of its commands.

pub(crate) mod arguments;
pub(crate) mod command;
pub(crate) mod deadline;
pub(crate) mod memory_meter;
pub(crate) mod properties;
pub(crate) mod subcommands;
