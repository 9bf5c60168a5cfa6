//! Handles text that people write or read. This crate decodes the files that editors and shells
//! produce, recognizes unexpanded shell syntax, and escapes and formats text for messages.

mod encoding;
mod escape;
mod file;
mod limits;
mod shell_patterns;
mod shell_syntax;
mod stray_text;
mod wording;

pub use encoding::{UnitDecoder, decode, detect_utf_16, invalid_utf_16, strip_bom};
pub use escape::{escape, escape_except, escape_json, escape_lines};
pub use file::{read_text, read_text_lossy};
pub use shell_syntax::ShellSyntax;
pub use stray_text::StrayText;
pub use wording::{counted, entries, shorten};
