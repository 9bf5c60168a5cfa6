//! Reads entries.

mod queue;
pub(super) mod range;
pub(super) mod several_keys;
pub(super) mod single_key;
pub(super) mod snapshot;
