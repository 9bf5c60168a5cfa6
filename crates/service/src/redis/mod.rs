//! What both protocols must know about Redis: long key names, commands over HTTP, function
//! libraries, and the facts that `INFO` reports.

pub(crate) mod commands;
mod function_libraries;
mod info;
mod name_collector;
