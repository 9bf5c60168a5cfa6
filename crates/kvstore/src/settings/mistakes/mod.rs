//! Finds text in a setting that was probably not meant literally. There are two kinds of such
//! mistakes:
//!
//! - *Shell syntax* is text that a shell would have expanded or removed, such as `$PORT` or quotes.
//! - *Stray text* is left by an env file, a template or an editor. Examples are a trailing comment
//!   and a placeholder such as `<token>`.

mod errors;
pub(super) mod stray_text;
mod text_values;
pub(super) mod usage_tips;
pub(super) mod warnings;
