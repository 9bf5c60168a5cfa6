//! The NDJSON line that carries a library of Redis functions:
//!
//! `{"function_library":"#!lua name=jobs\nredis.register_function(...)"}`
//!
//! The line has no `key`, so it cannot be mistaken for an item.

use serde::{Deserialize, Serialize};

/// The name of the line's only field.
pub(crate) const LIBRARY_FIELD: &str = "function_library";

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LibraryLine {
    /// The source code, whose first line names the library.
    pub(crate) function_library: String,
}
