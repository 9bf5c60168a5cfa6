//! The commands for the consumer groups of streams.

pub(super) mod admin;
pub(super) mod claim;
mod common;
mod delivery;
pub(super) mod info;
pub(super) mod read;
