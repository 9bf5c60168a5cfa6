//! The commands for the consumer groups of streams.

pub(super) mod admin;
mod common;
pub(super) mod delivery;
pub(super) mod info;
