//! What both protocols must know about Redis: long key names, and commands over HTTP.

pub(crate) mod commands;
pub(crate) mod long_names;
mod name_collector;
