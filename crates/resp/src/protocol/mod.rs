//! The wire format: parsing commands and numbers, and encoding replies.

mod inline_words;
pub(crate) mod numbers;
pub(crate) mod parse;
pub(crate) mod reply;
