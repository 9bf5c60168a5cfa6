//! Reads entries.

pub(crate) mod queue;
mod range;
mod read;
pub(crate) mod several_keys;
pub(crate) mod single_key;
pub(crate) mod snapshot;
