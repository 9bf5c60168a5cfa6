//! The commands for the consumer groups of streams. As in Redis, an entry is *pending* from its
//! delivery to a consumer until it is acknowledged.

pub(crate) mod admin;
pub(crate) mod claim;
mod common;
mod consumer_rows;
mod delivery;
mod entry_numbers;
pub(crate) mod info;
pub(crate) mod pending;
mod pending_scan;
pub(crate) mod read;
