//! Handles text that people write or read. This crate decodes the files that editors and shells
//! produce, and escapes and formats text for messages.

mod encoding;
mod escape;
mod file;
mod limits;
mod wording;

pub use encoding::decode;
pub use escape::{escape, escape_except, escape_json, escape_lines};
pub use file::{read_text, read_text_lossy};
pub use wording::{counted, entries, shorten};
