//! Terminal output: output formats, escaping of untrusted text, confirmation prompts and progress
//! reporting.

pub(crate) mod bar;
pub(crate) mod confirm;
pub(crate) mod entry_text;
pub(crate) mod escapes;
pub(crate) mod output;
pub(crate) mod progress;
pub(crate) mod streams;
