//! Handles text as people write it. This crate reads files in the encodings that editors and shells
//! produce, and recognizes shell syntax that reached kvstore without being expanded.

mod encoding;
mod file;
mod limits;
mod shell_syntax;
mod stray_text;

pub use encoding::{UnitDecoder, decode, detect_utf_16, invalid_utf_16, strip_bom};
pub use file::{read_text, read_text_lossy};
pub use shell_syntax::ShellSyntax;
pub use stray_text::StrayText;
