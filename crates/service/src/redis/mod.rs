//! What both protocols must know about Redis: long key names, commands over HTTP, function
//! libraries, and the facts that `INFO` reports.

pub(crate) mod commands;
pub(crate) mod function_libraries;
mod info;
pub(crate) mod long_names;
mod name_collector;
pub(crate) mod name_reads;
