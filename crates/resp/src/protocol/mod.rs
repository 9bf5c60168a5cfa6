//! The wire format: parsing commands and numbers, and encoding replies.

pub(crate) mod numbers;
pub(crate) mod parse;
pub(crate) mod reply;
