//! The commands for the consumer groups of streams.

pub(super) mod admin;
pub(super) mod claim;
mod common;
mod consumer_rows;
mod deliver_new;
mod delivery;
mod entry_numbers;
pub(super) mod info;
pub(super) mod pending;
mod pending_scan;
pub(super) mod read;
mod transfer;
